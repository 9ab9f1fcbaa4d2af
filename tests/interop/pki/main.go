// Prints for each folder whether svid.pem leads to root.pem, as a TLS client and as a server.
package main

import (
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"log"
	"os"
)

func read(path string) []byte {
	content, err := os.ReadFile(path)
	if err != nil {
		log.Fatal(err)
	}
	return content
}

func main() {
	for _, folder := range os.Args[1:] {
		options := x509.VerifyOptions{Roots: x509.NewCertPool(), Intermediates: x509.NewCertPool()}
		first, rest := pem.Decode(read(folder + "/svid.pem"))
		options.Roots.AppendCertsFromPEM(read(folder + "/root.pem"))
		options.Intermediates.AppendCertsFromPEM(rest)
		leaf, err := x509.ParseCertificate(first.Bytes)
		for _, usage := range []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageServerAuth} {
			if options.KeyUsages = []x509.ExtKeyUsage{usage}; err == nil {
				_, err = leaf.Verify(options)
			}
		}
		fmt.Println(err == nil)
	}
}
