// An HTTP server that accepts a request only with a WIT-SVID and its proof token
// (draft-ietf-wimse-wpt-02). It answers with the caller's SPIFFE ID.
//
// The WIT keys come from the Workload API at SPIFFE_ENDPOINT_SOCKET, which also sends new ones.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"net"
	"net/http"
	"time"

	"github.com/spiffe/go-spiffe/v2/spiffeid"
	"github.com/spiffe/go-spiffe/v2/workloadapi"
)

func main() {
	listen := flag.String("listen", "127.0.0.1:8080", "address to listen on")
	origin := flag.String("origin", "", "scheme and host by which clients call this server (default http://<listen>)")
	domain := flag.String("trust-domain", "example.org", "trust domain of the callers")
	issuer := flag.String("issuer", "", "accept only WITs with this iss claim, such as those of one swarm")
	flag.Parse()

	trustDomain, err := spiffeid.TrustDomainFromString(*domain)
	if err != nil {
		log.Fatalf("-trust-domain: %v", err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	keys, err := workloadapi.NewWITSource(ctx)
	cancel()
	if err != nil {
		log.Fatalf("no WIT keys from the Workload API: %v", err)
	}
	listener, err := net.Listen("tcp", *listen)
	if err != nil {
		log.Fatal(err)
	}
	if *origin == "" {
		*origin = "http://" + listener.Addr().String()
	}

	verifier := NewVerifier(keys, trustDomain)
	verifier.Issuer = *issuer
	handle := func(w http.ResponseWriter, r *http.Request) {
		// The client chooses the Host header, so the expected audience must not come from it.
		id, err := verifier.Verify(r.Header, *origin+r.URL.EscapedPath())
		if err != nil {
			w.Header().Set("WWW-Authenticate", "WPT")
			http.Error(w, err.Error(), http.StatusUnauthorized)
			return
		}
		fmt.Fprintln(w, id)
	}
	fmt.Println("listening on", listener.Addr())
	server := http.Server{Handler: http.HandlerFunc(handle), ReadTimeout: 10 * time.Second, MaxHeaderBytes: 64 << 10}
	log.Fatal(server.Serve(listener))
}
