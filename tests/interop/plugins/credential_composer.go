package main

import (
	"context"
	"crypto/x509"

	"github.com/spiffe/spire-plugin-sdk/pluginsdk"
	composerv1 "github.com/spiffe/spire-plugin-sdk/proto/spire/plugin/server/credentialcomposer/v1"
	"google.golang.org/protobuf/types/known/structpb"
)

func init() {
	plugins["server/CredentialComposer"] = func(b *base) pluginsdk.PluginServer {
		return composerv1.CredentialComposerPluginServer(&composer{b: b})
	}
}

// composer appends an organizational unit to each subject, and adds names, policies, extensions and claims.
type composer struct {
	composerv1.UnimplementedCredentialComposerServer
	b *base
}

func (c *composer) ComposeServerX509CA(ctx context.Context, req *composerv1.ComposeServerX509CARequest) (*composerv1.ComposeServerX509CAResponse, error) {
	_, err := c.b.begin(ctx)
	a := req.Attributes
	a.Subject.OrganizationalUnit = append(a.Subject.OrganizationalUnit, "ca")
	a.PolicyIdentifiers = []string{"2.999.1"}
	a.ExtraExtensions = []*composerv1.X509Extension{{Oid: "1.3.6.1.4.1.32473.1", Value: []byte{5, 0}}}
	return &composerv1.ComposeServerX509CAResponse{Attributes: a}, err
}

func (c *composer) ComposeServerX509SVID(ctx context.Context, req *composerv1.ComposeServerX509SVIDRequest) (*composerv1.ComposeServerX509SVIDResponse, error) {
	err := c.svid(ctx, req.Attributes, "server")
	return &composerv1.ComposeServerX509SVIDResponse{Attributes: req.Attributes}, err
}

func (c *composer) ComposeAgentX509SVID(ctx context.Context, req *composerv1.ComposeAgentX509SVIDRequest) (*composerv1.ComposeAgentX509SVIDResponse, error) {
	if _, err := x509.ParsePKIXPublicKey(req.PublicKey); err != nil {
		return nil, err
	}
	err := c.svid(ctx, req.Attributes, "agent")
	return &composerv1.ComposeAgentX509SVIDResponse{Attributes: req.Attributes}, err
}

func (c *composer) ComposeWorkloadX509SVID(ctx context.Context, req *composerv1.ComposeWorkloadX509SVIDRequest) (*composerv1.ComposeWorkloadX509SVIDResponse, error) {
	err := c.svid(ctx, req.Attributes, "workload")
	req.Attributes.Subject.ExtraNames = []*composerv1.AttributeTypeAndValue{{Oid: "2.5.4.3", StringValue: req.SpiffeId}}
	return &composerv1.ComposeWorkloadX509SVIDResponse{Attributes: req.Attributes}, err
}

func (c *composer) svid(ctx context.Context, a *composerv1.X509SVIDAttributes, kind string) error {
	invalid, err := c.b.begin(ctx)
	a.Subject.OrganizationalUnit = append(a.Subject.OrganizationalUnit, kind)
	a.DnsSans = []string{kind + ".example.org"}
	if invalid {
		// basicConstraints with cA
		a.ExtraExtensions = []*composerv1.X509Extension{{Oid: "2.5.29.19", Critical: true, Value: []byte{0x30, 3, 1, 1, 0xff}}}
	}
	return err
}

func (c *composer) ComposeWorkloadJWTSVID(ctx context.Context, req *composerv1.ComposeWorkloadJWTSVIDRequest) (*composerv1.ComposeWorkloadJWTSVIDResponse, error) {
	invalid, err := c.b.begin(ctx)
	claims := req.Attributes.Claims.Fields
	claims["composers"] = structpb.NewNumberValue(claims["composers"].GetNumberValue() + 1)
	if invalid {
		claims["sub"] = structpb.NewStringValue(req.SpiffeId + "/other")
	}
	return &composerv1.ComposeWorkloadJWTSVIDResponse{Attributes: req.Attributes}, err
}
