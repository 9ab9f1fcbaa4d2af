package main

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"fmt"
	"os"
	"strings"

	"github.com/spiffe/spire-plugin-sdk/pluginsdk"
	keymanagerv1 "github.com/spiffe/spire-plugin-sdk/proto/spire/plugin/agent/keymanager/v1"
	svidstorev1 "github.com/spiffe/spire-plugin-sdk/proto/spire/plugin/agent/svidstore/v1"
	attestorv1 "github.com/spiffe/spire-plugin-sdk/proto/spire/plugin/agent/workloadattestor/v1"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func init() {
	plugins["agent/WorkloadAttestor"] = func(b *base) pluginsdk.PluginServer {
		return attestorv1.WorkloadAttestorPluginServer(&workloadAttestor{b: b})
	}
	plugins["agent/SVIDStore"] = func(b *base) pluginsdk.PluginServer {
		return svidstorev1.SVIDStorePluginServer(&svidStore{b: b})
	}
	plugins["agent/KeyManager"] = func(b *base) pluginsdk.PluginServer {
		return keymanagerv1.KeyManagerPluginServer(&agentKeys{b: b})
	}
}

type workloadAttestor struct {
	attestorv1.UnimplementedWorkloadAttestorServer
	b *base
}

// Attest returns the name of the process.
func (p *workloadAttestor) Attest(ctx context.Context, req *attestorv1.AttestRequest) (*attestorv1.AttestResponse, error) {
	invalid, err := p.b.begin(ctx)
	if err != nil || invalid {
		return &attestorv1.AttestResponse{SelectorValues: []string{""}}, err
	}
	name, err := os.ReadFile(fmt.Sprintf("/proc/%d/comm", req.Pid))
	return &attestorv1.AttestResponse{SelectorValues: []string{"name:" + strings.TrimSpace(string(name))}}, err
}

// AttestReference returns the content of a reference.
func (p *workloadAttestor) AttestReference(_ context.Context, req *attestorv1.AttestReferenceRequest) (*attestorv1.AttestReferenceResponse, error) {
	if req.Reference.GetTypeUrl() != "example.org/Name" {
		return nil, status.Error(codes.Unimplemented, "unknown type")
	}
	return &attestorv1.AttestReferenceResponse{SelectorValues: []string{"name:" + string(req.Reference.Value)}}, nil
}

type svidStore struct {
	svidstorev1.UnimplementedSVIDStoreServer
	b *base
}

func (p *svidStore) PutX509SVID(ctx context.Context, req *svidstorev1.PutX509SVIDRequest) (*svidstorev1.PutX509SVIDResponse, error) {
	if _, err := p.b.begin(ctx); err != nil {
		return nil, err
	}
	if _, err := x509.ParsePKCS8PrivateKey(req.Svid.PrivateKey); err != nil {
		return nil, err
	}
	p.b.record("put %q %s roots=%d", req.Metadata, req.Svid.SpiffeID, len(req.Svid.Bundle))
	return &svidstorev1.PutX509SVIDResponse{}, nil
}

func (p *svidStore) DeleteX509SVID(ctx context.Context, req *svidstorev1.DeleteX509SVIDRequest) (*svidstorev1.DeleteX509SVIDResponse, error) {
	if _, err := p.b.begin(ctx); err != nil {
		return nil, err
	}
	p.b.record("delete %q", req.Metadata)
	return &svidstorev1.DeleteX509SVIDResponse{}, nil
}

// agentKeys has P-256 keys in files.
type agentKeys struct {
	keymanagerv1.UnimplementedKeyManagerServer
	b *base
}

func (p *agentKeys) load(id string) (*ecdsa.PrivateKey, *keymanagerv1.PublicKey, error) {
	der, err := os.ReadFile(p.b.path(id + ".key"))
	if err != nil {
		return nil, nil, status.Error(codes.NotFound, "no such key")
	}
	key, err := x509.ParseECPrivateKey(der)
	if err != nil {
		return nil, nil, err
	}
	public, err := x509.MarshalPKIXPublicKey(key.Public())
	return key, &keymanagerv1.PublicKey{Id: id, Type: keymanagerv1.KeyType_EC_P256, PkixData: public, Fingerprint: fmt.Sprintf("%x", public)}, err
}

func (p *agentKeys) GenerateKey(ctx context.Context, req *keymanagerv1.GenerateKeyRequest) (*keymanagerv1.GenerateKeyResponse, error) {
	if _, err := p.b.begin(ctx); err != nil {
		return nil, err
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	der, err := x509.MarshalECPrivateKey(key)
	if err != nil {
		return nil, err
	}
	if err := os.WriteFile(p.b.path(req.KeyId+".key"), der, 0o600); err != nil {
		return nil, err
	}
	p.b.record("generated %s", req.KeyId)
	_, public, err := p.load(req.KeyId)
	return &keymanagerv1.GenerateKeyResponse{PublicKey: public}, err
}

func (p *agentKeys) GetPublicKey(_ context.Context, req *keymanagerv1.GetPublicKeyRequest) (*keymanagerv1.GetPublicKeyResponse, error) {
	_, public, err := p.load(req.KeyId)
	return &keymanagerv1.GetPublicKeyResponse{PublicKey: public}, err
}

func (p *agentKeys) SignData(ctx context.Context, req *keymanagerv1.SignDataRequest) (*keymanagerv1.SignDataResponse, error) {
	invalid, err := p.b.begin(ctx)
	if err != nil {
		return nil, err
	}
	key, public, err := p.load(req.KeyId)
	if err != nil {
		return nil, err
	}
	if invalid {
		req.Data[0]++
	}
	signature, err := ecdsa.SignASN1(rand.Reader, key, req.Data)
	return &keymanagerv1.SignDataResponse{Signature: signature, KeyFingerprint: public.Fingerprint}, err
}
