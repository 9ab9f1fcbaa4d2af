package main

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"os"

	"github.com/spiffe/spire-plugin-sdk/pluginsdk"
	agentstorev1 "github.com/spiffe/spire-plugin-sdk/proto/spire/hostservice/server/agentstore/v1"
	agentv1 "github.com/spiffe/spire-plugin-sdk/proto/spire/plugin/agent/nodeattestor/v1"
	serverv1 "github.com/spiffe/spire-plugin-sdk/proto/spire/plugin/server/nodeattestor/v1"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// The payload is the name of a host. The agent must return two challenges with that name appended.
const challenges = 2

func init() {
	plugins["server/NodeAttestor"] = func(b *base) pluginsdk.PluginServer {
		return serverv1.NodeAttestorPluginServer(&serverAttestor{b: b})
	}
	plugins["agent/NodeAttestor"] = func(b *base) pluginsdk.PluginServer {
		return agentv1.NodeAttestorPluginServer(&agentAttestor{b: b})
	}
}

type serverAttestor struct {
	serverv1.UnimplementedNodeAttestorServer
	b *base
}

// Attest trusts each name once.
func (p *serverAttestor) Attest(stream serverv1.NodeAttestor_AttestServer) error {
	ctx := stream.Context()
	first, err := stream.Recv()
	if err != nil {
		return err
	}
	invalid, err := p.b.begin(ctx)
	if err != nil {
		return err
	}
	name := first.GetPayload()
	for range challenges {
		challenge := []byte(rand.Text())
		if err := stream.Send(&serverv1.AttestResponse{Response: &serverv1.AttestResponse_Challenge{Challenge: challenge}}); err != nil {
			return err
		}
		response, err := stream.Recv()
		if err != nil {
			return err
		}
		if !bytes.Equal(response.GetChallengeResponse(), append(challenge, name...)) {
			return status.Error(codes.PermissionDenied, "wrong response")
		}
	}
	id := fmt.Sprintf("spiffe://%s/spire/agent/named/%s", p.b.config.Load().trustDomain, name)
	if _, err := p.b.agents.GetAgentInfo(ctx, &agentstorev1.GetAgentInfoRequest{AgentId: id}); err == nil {
		return status.Error(codes.PermissionDenied, "the name was used before")
	} else if status.Code(err) != codes.NotFound {
		return err
	}
	if invalid {
		id = "spiffe://other.org/spire/agent/named/x"
	}
	address := metadata.ValueFromIncomingContext(ctx, "X-Forwarded-Client-IP")
	attributes := &serverv1.AgentAttributes{SpiffeId: id, SelectorValues: []string{"name:" + string(name), fmt.Sprint("from:", address)}}
	return stream.Send(&serverv1.AttestResponse{Response: &serverv1.AttestResponse_AgentAttributes{AgentAttributes: attributes}})
}

type agentAttestor struct {
	agentv1.UnimplementedNodeAttestorServer
	b *base
}

// AidAttestation sends the content of the file "name".
func (p *agentAttestor) AidAttestation(stream agentv1.NodeAttestor_AidAttestationServer) error {
	if _, err := p.b.begin(stream.Context()); err != nil {
		return err
	}
	name, err := os.ReadFile(p.b.path("name"))
	if err != nil {
		return err
	}
	next := &agentv1.PayloadOrChallengeResponse{Data: &agentv1.PayloadOrChallengeResponse_Payload{Payload: name}}
	for {
		if err := stream.Send(next); err != nil {
			return err
		}
		challenge, err := stream.Recv()
		if err != nil {
			return err
		}
		next = &agentv1.PayloadOrChallengeResponse{
			Data: &agentv1.PayloadOrChallengeResponse_ChallengeResponse{ChallengeResponse: append(challenge.Challenge, name...)},
		}
	}
}
