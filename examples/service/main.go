// The service "orders", and its client "shop". See docs/guides/your-own-service.md.
//
//	service serve   serves mutual TLS and tokens
//	service call    calls both
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"net/http"
	"strings"
	"time"

	"github.com/spiffe/go-spiffe/v2/bundle/jwtbundle"
	"github.com/spiffe/go-spiffe/v2/spiffeid"
	"github.com/spiffe/go-spiffe/v2/spiffetls/tlsconfig"
	"github.com/spiffe/go-spiffe/v2/svid/jwtsvid"
	"github.com/spiffe/go-spiffe/v2/svid/x509svid"
	"github.com/spiffe/go-spiffe/v2/workloadapi"
	"google.golang.org/grpc"
)

const (
	audience = "orders"
	timeout  = 30 * time.Second
)

var (
	orders = spiffeid.RequireFromString("spiffe://example.org/orders")
	shop   = spiffeid.RequireFromString("spiffe://example.org/shop")

	tlsAddress   = flag.String("tls", "127.0.0.1:8443", "address for mutual TLS")
	tokenAddress = flag.String("tokens", "127.0.0.1:8080", "address for tokens")
	repeat       = flag.Bool("repeat", false, "call every second, also after a failure")
)

func main() {
	flag.Parse()
	switch flag.Arg(0) {
	case "serve":
		log.Fatal(serve())
	case "call":
		if err := call(); err != nil {
			log.Fatal(err)
		}
	default:
		log.Fatal("usage: service [FLAGS] serve|call")
	}
}

// connect returns the sources of one identity. They follow renewals, also after a restart of the agent.
func connect(id spiffeid.ID) (*workloadapi.X509Source, *workloadapi.JWTSource, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	// With this, a request for a token waits for an agent that restarts.
	agent, err := workloadapi.New(ctx, workloadapi.WithDialOptions(grpc.WithDefaultCallOptions(grpc.WaitForReady(true))))
	if err != nil {
		return nil, nil, err
	}
	// Without a picker, the source takes the first identity of the process.
	certificates, err := workloadapi.NewX509Source(ctx, workloadapi.WithClient(agent),
		workloadapi.WithDefaultX509SVIDPicker(func(all []*x509svid.SVID) *x509svid.SVID {
			for _, svid := range all {
				if svid.ID == id {
					return svid
				}
			}
			return nil
		}))
	if err == nil {
		_, err = certificates.GetX509SVID()
	}
	if err != nil {
		return nil, nil, fmt.Errorf("no SVID for %s; run `chancery-agent explain`: %w", id, err)
	}
	tokens, err := workloadapi.NewJWTSource(ctx, workloadapi.WithClient(agent))
	return certificates, tokens, err
}

func serve() error {
	certificates, tokens, err := connect(orders)
	if err != nil {
		return err
	}
	listOrders := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "no orders") })
	withTLS := &http.Server{
		Addr:        *tlsAddress,
		TLSConfig:   tlsconfig.MTLSServerConfig(certificates, certificates, tlsconfig.AuthorizeID(shop)),
		Handler:     untilExpiry(listOrders),
		ReadTimeout: timeout,
	}
	withTokens := &http.Server{Addr: *tokenAddress, Handler: requireToken(tokens, listOrders), ReadTimeout: timeout}
	failed := make(chan error, 2)
	go func() { failed <- withTLS.ListenAndServeTLS("", "") }()
	go func() { failed <- withTokens.ListenAndServe() }()
	return <-failed
}

// untilExpiry ends a connection with the caller's SVID. TLS checks the SVID only in the handshake.
func untilExpiry(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		svid := r.TLS.PeerCertificates[0]
		left, lifetime := time.Until(svid.NotAfter), svid.NotAfter.Sub(svid.NotBefore)
		// The caller has a newer SVID by now, and reconnects with it. The server closes an idle connection after the timeout.
		if left < max(lifetime/3, 2*timeout) {
			w.Header().Set("Connection", "close")
		}
		if left < 0 {
			http.Error(w, "the SVID of this connection has expired; connect again", http.StatusUnauthorized)
			return
		}
		// A stream ends at the expiry too.
		ctx, cancel := context.WithDeadline(r.Context(), svid.NotAfter)
		defer cancel()
		_ = http.NewResponseController(w).SetWriteDeadline(svid.NotAfter)
		next.ServeHTTP(w, r.WithContext(ctx))
	})
}

// requireToken passes on the requests that have a valid JWT-SVID of the shop.
func requireToken(keys jwtbundle.Source, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		token := strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer ")
		caller, err := jwtsvid.ParseAndValidate(token, keys, []string{audience})
		switch {
		case err != nil:
			http.Error(w, "the token is missing or not valid", http.StatusUnauthorized)
		case caller.ID != shop:
			http.Error(w, "only the shop may call", http.StatusForbidden)
		default:
			next.ServeHTTP(w, r)
		}
	})
}

func call() error {
	certificates, tokens, err := connect(shop)
	if err != nil {
		return err
	}
	config := tlsconfig.MTLSClientConfig(certificates, certificates, tlsconfig.AuthorizeID(orders))
	client := &http.Client{Transport: &http.Transport{TLSClientConfig: config}, Timeout: timeout}
	for {
		err := errors.Join(get(client, "mutual TLS", "https://"+*tlsAddress, nil), getWithToken(client, tokens))
		if !*repeat {
			return err
		}
		if err != nil {
			fmt.Println("failed:", err)
		}
		time.Sleep(time.Second)
	}
}

func getWithToken(client *http.Client, tokens jwtsvid.Source) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	token, err := tokens.FetchJWTSVID(ctx, jwtsvid.Params{Audience: audience, Subject: shop})
	if err != nil {
		return err
	}
	return get(client, "token", "http://"+*tokenAddress, http.Header{"Authorization": {"Bearer " + token.Marshal()}})
}

func get(client *http.Client, how, url string, header http.Header) error {
	request, err := http.NewRequest(http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	if header != nil {
		request.Header = header
	}
	response, err := client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	fmt.Printf("%s: %d %s", how, response.StatusCode, body)
	return err
}
