package main

import (
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"fmt"
	"os"

	"github.com/spiffe/spire-plugin-sdk/pluginsdk"
	keymanagerv1 "github.com/spiffe/spire-plugin-sdk/proto/spire/plugin/server/keymanager/v1"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func init() {
	plugins["server/KeyManager"] = func(b *base) pluginsdk.PluginServer {
		return keymanagerv1.KeyManagerPluginServer(&serverKeyManager{b: b})
	}
}

// serverKeyManager keeps each key in a file in ca-keys/. It caches nothing, so nodes can share the keys.
type serverKeyManager struct {
	keymanagerv1.UnimplementedKeyManagerServer
	b *base
}

func (m *serverKeyManager) GenerateKey(ctx context.Context, req *keymanagerv1.GenerateKeyRequest) (*keymanagerv1.GenerateKeyResponse, error) {
	_, err := m.b.begin(ctx)
	if err != nil {
		return nil, err
	}
	var key crypto.Signer
	switch req.KeyType {
	case keymanagerv1.KeyType_EC_P256:
		key, err = ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	case keymanagerv1.KeyType_EC_P384:
		key, err = ecdsa.GenerateKey(elliptic.P384(), rand.Reader)
	case keymanagerv1.KeyType_RSA_2048:
		key, err = rsa.GenerateKey(rand.Reader, 2048)
	default:
		err = status.Error(codes.InvalidArgument, "unsupported key type")
	}
	if err != nil {
		return nil, err
	}
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, err
	}
	if err := replaceFile(m.b.path("ca-keys/"+req.KeyId), append([]byte{byte(req.KeyType)}, der...)); err != nil {
		return nil, err
	}
	_, public, err := m.load(req.KeyId)
	return &keymanagerv1.GenerateKeyResponse{PublicKey: public}, err
}

func (m *serverKeyManager) GetPublicKey(ctx context.Context, req *keymanagerv1.GetPublicKeyRequest) (*keymanagerv1.GetPublicKeyResponse, error) {
	if _, err := m.b.begin(ctx); err != nil {
		return nil, err
	}
	_, public, err := m.load(req.KeyId)
	return &keymanagerv1.GetPublicKeyResponse{PublicKey: public}, err
}

func (m *serverKeyManager) SignData(ctx context.Context, req *keymanagerv1.SignDataRequest) (*keymanagerv1.SignDataResponse, error) {
	invalid, err := m.b.begin(ctx)
	if err != nil {
		return nil, err
	}
	key, public, err := m.load(req.KeyId)
	if err != nil {
		return nil, err
	}
	if invalid {
		req.Data[0] ^= 1
	}
	signature, err := key.Sign(rand.Reader, req.Data, crypto.Hash(req.GetHashAlgorithm()))
	return &keymanagerv1.SignDataResponse{Signature: signature, KeyFingerprint: public.Fingerprint}, err
}

// load reads a key file: one byte for the type, then PKCS#8.
func (m *serverKeyManager) load(id string) (crypto.Signer, *keymanagerv1.PublicKey, error) {
	file, err := os.ReadFile(m.b.path("ca-keys/" + id))
	if err != nil {
		return nil, nil, status.Errorf(codes.NotFound, "no key %q", id)
	}
	parsed, err := x509.ParsePKCS8PrivateKey(file[1:])
	if err != nil {
		return nil, nil, err
	}
	key := parsed.(crypto.Signer)
	public, err := x509.MarshalPKIXPublicKey(key.Public())
	fingerprint := fmt.Sprintf("%x", sha256.Sum256(public))
	return key, &keymanagerv1.PublicKey{Id: id, Type: keymanagerv1.KeyType(file[0]), PkixData: public, Fingerprint: fingerprint}, err
}
