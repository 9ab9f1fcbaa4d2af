package main

import (
	"context"
	"crypto/x509"

	"github.com/spiffe/spire-plugin-sdk/pluginsdk"
	identityproviderv1 "github.com/spiffe/spire-plugin-sdk/proto/spire/hostservice/server/identityprovider/v1"
	publisherv1 "github.com/spiffe/spire-plugin-sdk/proto/spire/plugin/server/bundlepublisher/v1"
	notifierv1 "github.com/spiffe/spire-plugin-sdk/proto/spire/plugin/server/notifier/v1"
	"github.com/spiffe/spire-plugin-sdk/proto/spire/plugin/types"
)

func init() {
	plugins["server/Notifier"] = func(b *base) pluginsdk.PluginServer {
		return notifierv1.NotifierPluginServer(&notifier{b: b})
	}
	plugins["server/BundlePublisher"] = func(b *base) pluginsdk.PluginServer {
		return publisherv1.BundlePublisherPluginServer(&publisher{b: b})
	}
}

// receive records a bundle with the SPIFFE ID of the server's SVID.
func receive(ctx context.Context, b *base, event string, bundle *types.Bundle) error {
	if _, err := b.begin(ctx); err != nil {
		return err
	}
	own, err := b.identity.FetchX509Identity(ctx, &identityproviderv1.FetchX509IdentityRequest{})
	if err != nil {
		return err
	}
	leaf, err := x509.ParseCertificate(own.Identity.CertChain[0])
	if err != nil {
		return err
	}
	if _, err := x509.ParsePKCS8PrivateKey(own.Identity.PrivateKey); err != nil {
		return err
	}
	b.record("bundle %s %s roots=%d as %s", event, bundle.TrustDomain, len(bundle.X509Authorities), leaf.URIs[0])
	return nil
}

type notifier struct {
	notifierv1.UnimplementedNotifierServer
	b *base
}

func (p *notifier) Notify(ctx context.Context, req *notifierv1.NotifyRequest) (*notifierv1.NotifyResponse, error) {
	return &notifierv1.NotifyResponse{}, receive(ctx, p.b, "updated", req.GetBundleUpdated().GetBundle())
}

func (p *notifier) NotifyAndAdvise(ctx context.Context, req *notifierv1.NotifyAndAdviseRequest) (*notifierv1.NotifyAndAdviseResponse, error) {
	return &notifierv1.NotifyAndAdviseResponse{}, receive(ctx, p.b, "loaded", req.GetBundleLoaded().GetBundle())
}

type publisher struct {
	publisherv1.UnimplementedBundlePublisherServer
	b *base
}

func (p *publisher) PublishBundle(ctx context.Context, req *publisherv1.PublishBundleRequest) (*publisherv1.PublishBundleResponse, error) {
	return &publisherv1.PublishBundleResponse{}, receive(ctx, p.b, "published", req.Bundle)
}
