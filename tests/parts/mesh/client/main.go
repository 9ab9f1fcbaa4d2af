// Sends the requests of ztunnel and of sidecars to an Istio CA, and checks the responses as ztunnel does.
//
// It reads a JSON list of requests, sends them all at once, and prints a JSON list of results. Requests with the same address and token
// share a connection, which carries eight calls at a time, as ztunnel's does.
package main

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"flag"
	"fmt"
	"log"
	"net"
	"net/url"
	"os"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/structpb"
	istio "istio.io/api/security/v1alpha1"
)

type request struct {
	Address string
	// The IP address that the connection comes from. Default: any.
	Source  string
	Token   string
	Cluster string
	// The URI in the CSR.
	ID string
	// Replaces the CSR.
	CSR      string
	Metadata map[string]any
}

type result struct {
	Code     string  `json:"code"`
	Message  string  `json:"message"`
	Attempts int     `json:"attempts"`
	Seconds  float64 `json:"seconds"`
}

type connection struct {
	client istio.IstioCertificateServiceClient
	slots  chan struct{}
}

func main() {
	rootsFile := flag.String("roots", "", "file with the roots that verify the CA")
	name := flag.String("name", "", "DNS name of the CA")
	attempts := flag.Int("attempts", 1, "attempts for each request; a sidecar makes five before it connects again")
	flag.Parse()
	config := &tls.Config{RootCAs: x509.NewCertPool(), ServerName: *name}
	if !config.RootCAs.AppendCertsFromPEM(must(os.ReadFile(*rootsFile))) {
		log.Fatalf("%s has no certificate", *rootsFile)
	}
	var requests []request
	if err := json.NewDecoder(os.Stdin).Decode(&requests); err != nil {
		log.Fatal(err)
	}

	connections := map[[2]string]*connection{}
	results := make([]result, len(requests))
	var calls sync.WaitGroup
	for index, request := range requests {
		key := [2]string{request.Address, request.Token}
		if connections[key] == nil {
			connections[key] = connect(request, config)
		}
		connection := connections[key]
		calls.Go(func() { results[index] = connection.send(request, *attempts) })
	}
	calls.Wait()
	fmt.Println(string(must(json.Marshal(results))))
}

func connect(request request, config *tls.Config) *connection {
	dialer := net.Dialer{Timeout: 5 * time.Second, LocalAddr: &net.TCPAddr{IP: net.ParseIP(request.Source)}}
	dial := func(ctx context.Context, address string) (net.Conn, error) {
		return dialer.DialContext(ctx, "tcp", address)
	}
	channel := must(grpc.NewClient("passthrough:///"+request.Address, grpc.WithTransportCredentials(credentials.NewTLS(config)), grpc.WithContextDialer(dial)))
	return &connection{istio.NewIstioCertificateServiceClient(channel), make(chan struct{}, 8)}
}

func (c *connection) send(request request, attempts int) result {
	c.slots <- struct{}{}
	defer func() { <-c.slots }()
	key := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	message := &istio.IstioCertificateRequest{Csr: request.CSR, ValidityDuration: 86400, Metadata: must(structpb.NewStruct(request.Metadata))}
	if message.Csr == "" {
		csr := must(x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{URIs: []*url.URL{must(url.Parse(request.ID))}}, key))
		message.Csr = string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE REQUEST", Bytes: csr}))
	}
	// No deadline, because Istio's clients set none.
	ctx := metadata.AppendToOutgoingContext(context.Background(), "clusterid", request.Cluster)
	if request.Token != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+request.Token)
	}

	start := time.Now()
	for attempt := 1; ; attempt++ {
		response, err := c.client.CreateCertificate(ctx, message)
		code := status.Code(err)
		if attempt < attempts && (code == codes.Unavailable || code == codes.ResourceExhausted) {
			time.Sleep(100 * time.Millisecond << (attempt - 1))
			continue
		}
		outcome := result{Code: code.String(), Message: status.Convert(err).Message(), Attempts: attempt, Seconds: time.Since(start).Seconds()}
		if err == nil {
			if err := verify(response.CertChain, request.ID, &key.PublicKey); err != nil {
				log.Fatalf("bad response for %s: %v", request.ID, err)
			}
		}
		return outcome
	}
}

// The last element has all roots. Each other one has one certificate, beginning with the leaf.
func verify(chain []string, id string, key *ecdsa.PublicKey) error {
	if len(chain) < 2 {
		return fmt.Errorf("it has %d elements", len(chain))
	}
	options := x509.VerifyOptions{Roots: x509.NewCertPool(), Intermediates: x509.NewCertPool()}
	options.Roots.AppendCertsFromPEM([]byte(chain[len(chain)-1]))
	var certificates []*x509.Certificate
	for index, element := range chain[:len(chain)-1] {
		block, rest := pem.Decode([]byte(element))
		if block == nil || strings.TrimSpace(string(rest)) != "" {
			return fmt.Errorf("element %d is not one certificate", index)
		}
		certificates = append(certificates, must(x509.ParseCertificate(block.Bytes)))
		options.Intermediates.AddCert(certificates[index])
	}
	leaf := certificates[0]
	if len(leaf.URIs) != 1 || leaf.URIs[0].String() != id {
		return fmt.Errorf("the certificate has the URIs %v", leaf.URIs)
	}
	if !key.Equal(leaf.PublicKey) {
		return errors.New("the certificate has another key than the CSR")
	}
	for _, usage := range []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth} {
		options.KeyUsages = []x509.ExtKeyUsage{usage}
		if _, err := leaf.Verify(options); err != nil {
			return err
		}
	}
	return nil
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
