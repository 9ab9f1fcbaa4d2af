package main

import (
	"errors"
	"fmt"
	"maps"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/jwt"
	"github.com/spiffe/go-spiffe/v2/exp/bundle/witbundle"
	"github.com/spiffe/go-spiffe/v2/exp/svid/witsvid"
	"github.com/spiffe/go-spiffe/v2/exp/witwpt"
	"github.com/spiffe/go-spiffe/v2/spiffeid"
)

const (
	// Five minutes, and one for a client whose clock is ahead.
	maxProofLifetime = 6 * time.Minute
	maxSeenProofs    = 1_000_000
)

// Verifier checks WIT-SVIDs and their proof tokens. Replicas of a server must share `seen`, or each
// accepts a proof once.
type Verifier struct {
	// Issuer is the iss claim that WITs must have, unless it is empty.
	Issuer string

	keys        witbundle.Source
	trustDomain spiffeid.TrustDomain

	mutex   sync.Mutex
	seen    map[string]time.Time // expiry, by hash of caller and jti
	sweptAt time.Time
}

// NewVerifier returns a Verifier for callers of one trust domain.
func NewVerifier(keys witbundle.Source, trustDomain spiffeid.TrustDomain) *Verifier {
	return &Verifier{keys: keys, trustDomain: trustDomain, seen: map[string]time.Time{}}
}

// Verify returns the caller of a request to url, which has no query (draft-ietf-wimse-wpt-02 §2).
func (v *Verifier) Verify(header http.Header, url string) (spiffeid.ID, error) {
	var none spiffeid.ID
	wits, authorizations := header.Values("Workload-Identity-Token"), header.Values("Authorization")
	if len(wits) != 1 || len(authorizations) != 1 {
		return none, errors.New("send one Workload-Identity-Token header and one Authorization header")
	}
	scheme, proof, _ := strings.Cut(authorizations[0], " ")
	if !strings.EqualFold(scheme, "WPT") {
		return none, errors.New("the Authorization scheme is not WPT")
	}

	// Checks typ, exp and cnf, and the signature with a key of the subject's trust domain.
	wit, err := witsvid.ParseAndValidate(wits[0], v.keys)
	if err != nil {
		return none, fmt.Errorf("invalid WIT: %w", err)
	}
	if !wit.ID.MemberOf(v.trustDomain) {
		return none, errors.New("invalid WIT: sub is in another trust domain")
	}
	if issuer, _ := wit.Claims["iss"].(string); v.Issuer != "" && issuer != v.Issuer {
		return none, errors.New("invalid WIT: iss is another issuer")
	}

	algorithm := jose.SignatureAlgorithm(wit.ConfirmationAlgorithm())
	token, err := jwt.ParseSigned(strings.TrimSpace(proof), []jose.SignatureAlgorithm{algorithm})
	if err != nil {
		return none, fmt.Errorf("invalid proof: %w", err)
	}
	var claims struct {
		jwt.Claims
		WITHash     string         `json:"wth"`
		TxnHash     string         `json:"tth"`
		OtherHashes map[string]any `json:"oth"`
	}
	if err := token.Claims(wit.PublicKey, &claims); err != nil {
		return none, fmt.Errorf("invalid proof: signature or claims: %w", err)
	}
	typ, _ := token.Headers[0].ExtraHeaders[jose.HeaderType].(string)
	txn := header.Values("Txn-Token")
	now, expiry := time.Now(), claims.Expiry.Time()
	switch {
	case !wit.Expiry.After(now): // witsvid allows one more minute.
		return none, errors.New("invalid WIT: exp has passed")
	case strings.TrimPrefix(strings.ToLower(typ), "application/") != "wpt+jwt":
		return none, errors.New("invalid proof: typ is not wpt+jwt")
	case len(claims.Audience) != 1 || claims.Audience[0] != url:
		return none, errors.New("invalid proof: aud is not this URL")
	case !expiry.After(now) || expiry.After(now.Add(maxProofLifetime)):
		return none, errors.New("invalid proof: exp has passed or is too far ahead")
	case claims.WITHash != witwpt.WITHash(wits[0]):
		return none, errors.New("invalid proof: wth is the hash of another WIT")
	case len(txn) > 1 || len(txn) == 1 && claims.TxnHash != witwpt.WITHash(txn[0]):
		return none, errors.New("invalid proof: tth is not the hash of the Txn-Token")
	case len(claims.OtherHashes) > 0:
		return none, errors.New("invalid proof: oth names tokens that this server does not know")
	case claims.ID == "":
		return none, errors.New("invalid proof: jti is missing")
	}
	if err := v.useOnce(witwpt.WITHash(wit.ID.String()+" "+claims.ID), expiry, now); err != nil {
		return none, err
	}
	return wit.ID, nil
}

// useOnce remembers a proof until it expires.
func (v *Verifier) useOnce(key string, expiry, now time.Time) error {
	v.mutex.Lock()
	defer v.mutex.Unlock()
	if now.Sub(v.sweptAt) > 10*time.Second {
		// Expired proofs stay a little longer: another request may have read the clock before this one.
		maps.DeleteFunc(v.seen, func(_ string, end time.Time) bool { return now.Sub(end) > 10*time.Second })
		v.sweptAt = now
	}
	if _, replayed := v.seen[key]; replayed {
		return errors.New("invalid proof: jti was used before")
	}
	if len(v.seen) >= maxSeenProofs {
		return errors.New("too many unexpired proofs; try again later")
	}
	v.seen[key] = expiry
	return nil
}
