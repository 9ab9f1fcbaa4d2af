package main

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/jwt"
	"github.com/spiffe/go-spiffe/v2/bundle/jwtbundle"
)

func TestRequireTokenAdmitsOnlyTheShop(t *testing.T) {
	key := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	signer := must(jose.NewSigner(jose.SigningKey{Algorithm: jose.ES256, Key: jose.JSONWebKey{Key: key, KeyID: "test"}}, nil))
	keys := jwtbundle.New(shop.TrustDomain())
	if err := keys.AddJWTAuthority("test", key.Public()); err != nil {
		t.Fatal(err)
	}
	handler := requireToken(keys, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	for _, test := range []struct {
		subject, audience string
		status            int
	}{
		{"spiffe://example.org/shop", "orders", 200},
		{"spiffe://example.org/blog", "orders", 403},
		{"spiffe://example.org/shop", "payments", 401},
	} {
		claims := jwt.Claims{Subject: test.subject, Audience: jwt.Audience{test.audience}, Expiry: jwt.NewNumericDate(time.Now().Add(time.Minute))}
		request, response := httptest.NewRequest("GET", "/", nil), httptest.NewRecorder()
		request.Header.Set("Authorization", "Bearer "+must(jwt.Signed(signer).Claims(claims).Serialize()))
		handler.ServeHTTP(response, request)
		if response.Code != test.status {
			t.Errorf("%v: status %d", test, response.Code)
		}
	}
}

func TestUntilExpiryEndsTheConnectionWithTheSVID(t *testing.T) {
	handler := untilExpiry(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	for _, test := range []struct {
		age, left  time.Duration
		status     int
		connection string
	}{
		{30 * time.Minute, 30 * time.Minute, 200, ""},
		{41 * time.Minute, 19 * time.Minute, 200, "close"},
		{0, 2*timeout - time.Second, 200, "close"},
		{time.Hour, -time.Second, 401, "close"},
	} {
		request, response := httptest.NewRequest("GET", "https://orders/", nil), httptest.NewRecorder()
		request.TLS.PeerCertificates = []*x509.Certificate{{NotBefore: time.Now().Add(-test.age), NotAfter: time.Now().Add(test.left)}}
		handler.ServeHTTP(response, request)
		if response.Code != test.status || response.Header().Get("Connection") != test.connection {
			t.Errorf("%v: status %d, headers %v", test, response.Code, response.Header())
		}
	}
}

func TestUntilExpiryEndsAStreamWithTheSVID(t *testing.T) {
	for name, stream := range map[string]http.HandlerFunc{
		"waits": func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() },
		"writes": func(w http.ResponseWriter, _ *http.Request) {
			for err := error(nil); err == nil; {
				_, err = w.Write(make([]byte, 1024))
			}
		},
	} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			r.TLS = &tls.ConnectionState{PeerCertificates: []*x509.Certificate{{NotAfter: time.Now().Add(100 * time.Millisecond)}}}
			untilExpiry(stream).ServeHTTP(w, r)
		}))
		response, err := (&http.Client{Timeout: timeout}).Get(server.URL)
		if err == nil {
			_, err = io.Copy(io.Discard, response.Body)
			response.Body.Close()
		}
		if errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a handler that %s has outlasted the SVID", name)
		}
		server.Close()
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
