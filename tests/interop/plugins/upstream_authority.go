package main

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"os"
	"path/filepath"
	"time"

	"github.com/spiffe/spire-plugin-sdk/pluginsdk"
	upstreamv1 "github.com/spiffe/spire-plugin-sdk/proto/spire/plugin/server/upstreamauthority/v1"
	"github.com/spiffe/spire-plugin-sdk/proto/spire/plugin/types"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

func init() {
	plugins["server/UpstreamAuthority"] = func(b *base) pluginsdk.PluginServer {
		return upstreamv1.UpstreamAuthorityPluginServer(&upstreamAuthority{b: b})
	}
}

// upstreamAuthority signs with the certificate and key in ca.pem. It reports the roots in roots.pem and
// the public keys in jwt-keys/. It implements SubscribeToLocalBundle if the file subscribe exists.
type upstreamAuthority struct {
	upstreamv1.UnimplementedUpstreamAuthorityServer
	b *base
}

func (u *upstreamAuthority) MintX509CAAndSubscribe(req *upstreamv1.MintX509CARequest, stream upstreamv1.UpstreamAuthority_MintX509CAAndSubscribeServer) error {
	invalid, err := u.b.begin(stream.Context())
	if err != nil {
		return err
	}
	csr, err := x509.ParseCertificateRequest(req.Csr)
	if err != nil {
		return err
	}
	if err := csr.CheckSignature(); err != nil {
		return err
	}
	ca, err := tls.LoadX509KeyPair(u.b.path("ca.pem"), u.b.path("ca.pem"))
	if err != nil {
		return err
	}
	key := csr.PublicKey
	if invalid {
		key = ca.Leaf.PublicKey
	}
	der, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{
		RawSubject:            csr.RawSubject,
		ExtraExtensions:       csr.Extensions,
		NotBefore:             time.Now().Add(-time.Minute),
		NotAfter:              time.Now().Add(time.Duration(req.PreferredTtl) * time.Second),
		KeyUsage:              x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
		BasicConstraintsValid: true,
		IsCA:                  true,
	}, ca.Leaf, key, ca.PrivateKey)
	if err != nil {
		return err
	}
	u.b.record("minted")
	return sendChanges(stream.Context(), stream.Send, func() *upstreamv1.MintX509CAResponse {
		return &upstreamv1.MintX509CAResponse{X509CaChain: []*types.X509Certificate{{Asn1: der}}, UpstreamX509Roots: u.roots()}
	})
}

func (u *upstreamAuthority) PublishJWTKeyAndSubscribe(req *upstreamv1.PublishJWTKeyRequest, stream upstreamv1.UpstreamAuthority_PublishJWTKeyAndSubscribeServer) error {
	if _, err := u.b.begin(stream.Context()); err != nil {
		return err
	}
	if err := replaceFile(u.b.path(filepath.Join("jwt-keys", req.JwtKey.KeyId)), req.JwtKey.PublicKey); err != nil {
		return err
	}
	return sendChanges(stream.Context(), stream.Send, func() *upstreamv1.PublishJWTKeyResponse {
		return &upstreamv1.PublishJWTKeyResponse{UpstreamJwtKeys: u.jwtKeys()}
	})
}

func (u *upstreamAuthority) SubscribeToLocalBundle(_ *upstreamv1.SubscribeToLocalBundleRequest, stream upstreamv1.UpstreamAuthority_SubscribeToLocalBundleServer) error {
	if _, err := os.Stat(u.b.path("subscribe")); err != nil {
		return status.Error(codes.Unimplemented, "not implemented")
	}
	u.b.record("subscribed")
	return sendChanges(stream.Context(), stream.Send, func() *upstreamv1.SubscribeToLocalBundleResponse {
		return &upstreamv1.SubscribeToLocalBundleResponse{UpstreamX509Roots: u.roots(), UpstreamJwtKeys: u.jwtKeys()}
	})
}

func (u *upstreamAuthority) roots() (roots []*types.X509Certificate) {
	text, _ := os.ReadFile(u.b.path("roots.pem"))
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		roots = append(roots, &types.X509Certificate{Asn1: block.Bytes, Tainted: block.Type == "TAINTED CERTIFICATE"})
	}
	return roots
}

func (u *upstreamAuthority) jwtKeys() (keys []*types.JWTKey) {
	paths, _ := filepath.Glob(u.b.path("jwt-keys/*"))
	for _, path := range paths {
		if der, err := os.ReadFile(path); err == nil {
			keys = append(keys, &types.JWTKey{KeyId: filepath.Base(path), PublicKey: der})
		}
	}
	return keys
}

// sendChanges sends a response now, and whenever it changes.
func sendChanges[M proto.Message](ctx context.Context, send func(M) error, current func() M) error {
	var sent proto.Message
	for {
		if response := current(); !proto.Equal(response, sent) {
			if err := send(response); err != nil {
				return err
			}
			sent = response
		}
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(100 * time.Millisecond):
		}
	}
}

// replaceFile writes a file atomically, and creates its folder.
func replaceFile(path string, content []byte) error {
	dir := filepath.Dir(path)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	temporary := filepath.Join(filepath.Dir(dir), rand.Text())
	if err := os.WriteFile(temporary, content, 0o600); err != nil {
		return err
	}
	return os.Rename(temporary, path)
}
