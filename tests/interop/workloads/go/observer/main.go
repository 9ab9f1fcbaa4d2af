// Observer is the workload of the fault tests. It prints each response of the Workload API as a line of JSON, with
// the verdict of go-spiffe on each SVID.
//
//	observer UID
//
// Start it as root in the folder of the agent's socket, api.sock. It changes to the user UID.
package main

import (
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/spiffe/go-spiffe/v2/bundle/jwtbundle"
	"github.com/spiffe/go-spiffe/v2/svid/jwtsvid"
	"github.com/spiffe/go-spiffe/v2/svid/x509svid"
	"github.com/spiffe/go-spiffe/v2/workloadapi"
)

const (
	jwtInterval = 300 * time.Millisecond
	callLimit   = 8 * time.Second
)

type response struct {
	Kind  string   `json:"kind"`
	SVIDs []svid   `json:"svids,omitempty"`
	Roots []string `json:"roots,omitempty"`
	Error string   `json:"error,omitempty"`
	// An earlier call had the same audience.
	MayBeCached bool `json:"may_be_cached,omitempty"`
}

type svid struct {
	ID        string   `json:"id"`
	Hint      string   `json:"hint,omitempty"`
	DNSNames  []string `json:"dns_names,omitempty"`
	ExpiresAt int64    `json:"expires_at"`
	Error     string   `json:"error,omitempty"`
}

type observer struct {
	client *workloadapi.Client
	lock   sync.Mutex
	// The agent's JWT bundles since the start of the current call for JWT-SVIDs.
	jwtBundles []*jwtbundle.Set
}

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: observer UID")
	}
	uid, err := strconv.Atoi(os.Args[1])
	must(err)
	must(syscall.Setuid(uid))
	ctx := context.Background()
	// This user may not be able to search the folders above.
	client, err := workloadapi.New(ctx, workloadapi.WithAddr("unix:///proc/self/cwd/api.sock"))
	must(err)
	o := &observer{client: client}
	go func() { must(client.WatchX509Context(ctx, o)) }()
	go func() { must(client.WatchJWTBundles(ctx, o)) }()
	for call := 0; ; call++ {
		// The agent has a token for every other audience in its cache.
		svids, err := o.fetchJWTSVIDs(ctx, fmt.Sprint("audience-", call%2*call))
		o.print(response{Kind: "jwt", SVIDs: svids, Roots: o.jwtKeyIDs(), Error: text(err), MayBeCached: call%2 == 0})
		time.Sleep(jwtInterval)
	}
}

// OnX509ContextUpdate verifies each SVID with the bundle of the same response. go-spiffe has checked its private key.
func (o *observer) OnX509ContextUpdate(update *workloadapi.X509Context) {
	out := response{Kind: "x509"}
	for _, each := range update.SVIDs {
		leaf := each.Certificates[0]
		_, _, err := x509svid.Verify(each.Certificates, update.Bundles)
		out.SVIDs = append(out.SVIDs, svid{each.ID.String(), each.Hint, leaf.DNSNames, leaf.NotAfter.Unix(), text(err)})
	}
	for _, bundle := range update.Bundles.Bundles() {
		for _, root := range bundle.X509Authorities() {
			out.Roots = append(out.Roots, hex.EncodeToString(root.SubjectKeyId))
		}
	}
	o.print(out)
}

func (o *observer) OnX509ContextWatchError(err error) {
	o.print(response{Kind: "x509", Error: err.Error()})
}

func (o *observer) OnJWTBundlesUpdate(bundles *jwtbundle.Set) {
	o.lock.Lock()
	defer o.lock.Unlock()
	o.jwtBundles = append(o.jwtBundles, bundles)
}

func (o *observer) OnJWTBundlesWatchError(err error) {
	log.Print(err)
}

// jwtKeyIDs lists the keys of the last JWT bundles that the agent has sent.
func (o *observer) jwtKeyIDs() []string {
	o.lock.Lock()
	defer o.lock.Unlock()
	if len(o.jwtBundles) == 0 {
		return nil
	}
	var ids []string
	for _, bundle := range o.jwtBundles[len(o.jwtBundles)-1].Bundles() {
		for id := range bundle.JWTAuthorities() {
			ids = append(ids, id)
		}
	}
	return ids
}

// fetchJWTSVIDs verifies each token with the bundles that the agent had during the call. One of them must fit.
func (o *observer) fetchJWTSVIDs(ctx context.Context, audience string) ([]svid, error) {
	ctx, cancel := context.WithTimeout(ctx, callLimit)
	defer cancel()
	o.lock.Lock()
	o.jwtBundles = o.jwtBundles[max(len(o.jwtBundles)-1, 0):]
	o.lock.Unlock()
	tokens, err := o.client.FetchJWTSVIDs(ctx, jwtsvid.Params{Audience: audience})
	if err != nil {
		return nil, err
	}
	after, err := o.client.FetchJWTBundles(ctx)
	if err != nil {
		return nil, err
	}
	o.lock.Lock()
	during := append([]*jwtbundle.Set{after}, o.jwtBundles...)
	o.lock.Unlock()
	var svids []svid
	for _, token := range tokens {
		verdict := validate(token.Marshal(), audience, during)
		svids = append(svids, svid{ID: token.ID.String(), Hint: token.Hint, ExpiresAt: token.Expiry.Unix(), Error: text(verdict)})
	}
	return svids, nil
}

func validate(token, audience string, candidates []*jwtbundle.Set) error {
	var failures []error
	for _, bundles := range candidates {
		_, err := jwtsvid.ParseAndValidate(token, bundles, []string{audience})
		if err == nil {
			return nil
		}
		failures = append(failures, err)
	}
	return errors.Join(failures...)
}

func (o *observer) print(out response) {
	o.lock.Lock()
	defer o.lock.Unlock()
	must(json.NewEncoder(os.Stdout).Encode(out))
}

func text(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
