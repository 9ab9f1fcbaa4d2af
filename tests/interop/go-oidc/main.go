// Verifies a token with go-oidc, which knows only the issuer's URL, and prints its subject.
//
// Usage: go-oidc ISSUER AUDIENCE <TOKEN
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"strings"

	"github.com/coreos/go-oidc/v3/oidc"
)

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: go-oidc ISSUER AUDIENCE <TOKEN")
	}
	text, err := io.ReadAll(os.Stdin)
	if err != nil {
		log.Fatal(err)
	}
	ctx := context.Background()
	provider, err := oidc.NewProvider(ctx, os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	token, err := provider.Verifier(&oidc.Config{ClientID: os.Args[2]}).Verify(ctx, strings.TrimSpace(string(text)))
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(token.Subject)
}
