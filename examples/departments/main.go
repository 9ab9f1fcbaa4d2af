// The workload of `make demo-departments`. It serves its peers by mutual TLS, and connects to each
// of them ten times a second. Its SVID and bundles come from the Workload API at SPIFFE_ENDPOINT_SOCKET.
//
//	departments ADDRESS PEER_ID=PEER_ADDRESS...
//
// It prints one line for each event, after the time in milliseconds since the Unix epoch:
//
//	ok PEER_ID               the workload and the peer accepted each other
//	failed PEER_ID REASON    one of them did not
//	trusts TRUST_DOMAIN      the workload received the bundle of a peer's trust domain
//	distrusts TRUST_DOMAIN   the bundle was removed
package main

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"strings"
	"time"

	"github.com/spiffe/go-spiffe/v2/spiffeid"
	"github.com/spiffe/go-spiffe/v2/spiffetls/tlsconfig"
	"github.com/spiffe/go-spiffe/v2/workloadapi"
)

const (
	interval = 100 * time.Millisecond
	timeout  = 10 * time.Second
	greeting = "hello\n"
)

func main() {
	if len(os.Args) < 3 {
		log.Fatal("usage: departments ADDRESS PEER_ID=PEER_ADDRESS...")
	}
	var peers []spiffeid.ID
	addresses := map[spiffeid.ID]string{}
	for _, argument := range os.Args[2:] {
		name, address, found := strings.Cut(argument, "=")
		id, err := spiffeid.FromString(name)
		if !found || err != nil {
			log.Fatalf("invalid peer %q; write it as spiffe://example.org/web=127.0.0.1:8443", argument)
		}
		peers = append(peers, id)
		addresses[id] = address
	}

	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	source, err := workloadapi.NewX509Source(ctx)
	cancel()
	if err != nil {
		log.Fatalf("no SVID from the Workload API: %v", err)
	}
	listener, err := tls.Listen("tcp", os.Args[1], tlsconfig.MTLSServerConfig(source, source, tlsconfig.AuthorizeOneOf(peers...)))
	if err != nil {
		log.Fatal(err)
	}

	go watchBundles(source, peers)
	for id, address := range addresses {
		go keepDialing(source, id, address)
	}
	for {
		connection, err := listener.Accept()
		if err != nil {
			log.Fatal(err)
		}
		go greet(connection)
	}
}

func watchBundles(source *workloadapi.X509Source, peers []spiffeid.ID) {
	trusted := map[spiffeid.TrustDomain]bool{}
	for {
		for _, peer := range peers {
			domain := peer.TrustDomain()
			_, err := source.GetX509BundleForTrustDomain(domain)
			switch {
			case err == nil && !trusted[domain]:
				report("trusts %s", domain)
			case err != nil && trusted[domain]:
				report("distrusts %s", domain)
			}
			trusted[domain] = err == nil
		}
		<-source.Updated()
	}
}

func keepDialing(source *workloadapi.X509Source, peer spiffeid.ID, address string) {
	config := tlsconfig.MTLSClientConfig(source, source, tlsconfig.AuthorizeID(peer))
	for range time.Tick(interval) {
		if err := dial(address, config); err != nil {
			report("failed %s %v", peer, err)
		} else {
			report("ok %s", peer)
		}
	}
}

// In TLS 1.3 the client finishes its handshake before the server checks the client's certificate.
// Only the greeting shows that the server accepted it.
func dial(address string, config *tls.Config) error {
	connection, err := tls.DialWithDialer(&net.Dialer{Timeout: timeout}, "tcp", address, config)
	if err != nil {
		return err
	}
	defer connection.Close()
	if err := connection.SetDeadline(time.Now().Add(timeout)); err != nil {
		return err
	}
	_, err = io.ReadFull(connection, make([]byte, len(greeting)))
	return err
}

// The write runs the handshake first. If either fails, the client reports it.
func greet(connection net.Conn) {
	defer connection.Close()
	if connection.SetDeadline(time.Now().Add(timeout)) == nil {
		_, _ = io.WriteString(connection, greeting)
	}
}

func report(format string, values ...any) {
	fmt.Println(time.Now().UnixMilli(), fmt.Sprintf(format, values...))
}
