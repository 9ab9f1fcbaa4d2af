// One plugin of each type, on SPIRE's plugin SDK. The first argument selects it, such as server/Notifier.
package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/hcl"
	"github.com/spiffe/spire-plugin-sdk/pluginmain"
	"github.com/spiffe/spire-plugin-sdk/pluginsdk"
	metricsv1 "github.com/spiffe/spire-plugin-sdk/proto/spire/hostservice/common/metrics/v1"
	agentstorev1 "github.com/spiffe/spire-plugin-sdk/proto/spire/hostservice/server/agentstore/v1"
	identityproviderv1 "github.com/spiffe/spire-plugin-sdk/proto/spire/hostservice/server/identityprovider/v1"
	configv1 "github.com/spiffe/spire-plugin-sdk/proto/spire/service/common/config/v1"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// plugins has the constructors by the first argument. Each file adds its own in init.
var plugins = map[string]func(*base) pluginsdk.PluginServer{}

func main() {
	b := &base{}
	pluginmain.Serve(plugins[os.Args[1]](b), configv1.ConfigServiceServer(b))
}

type config struct {
	// Dir is the folder through which a test controls and observes the plugin.
	Dir string `hcl:"dir"`
	// Note is recorded.
	Note        string `hcl:"note"`
	trustDomain string
}

// base is what all plugins have: configuration, logger and host services.
type base struct {
	configv1.UnimplementedConfigServer
	config   atomic.Pointer[config]
	log      hclog.Logger
	metrics  metricsv1.MetricsServiceClient
	agents   agentstorev1.AgentStoreServiceClient
	identity identityproviderv1.IdentityProviderServiceClient
}

func (b *base) SetLogger(log hclog.Logger) { b.log = log }

func (b *base) BrokerHostServices(broker pluginsdk.ServiceBroker) error {
	// Only servers have these two.
	broker.BrokerClient(&b.agents)
	broker.BrokerClient(&b.identity)
	if !broker.BrokerClient(&b.metrics) {
		return status.Error(codes.FailedPrecondition, "the host service Metrics is missing")
	}
	return nil
}

func (b *base) Configure(_ context.Context, req *configv1.ConfigureRequest) (*configv1.ConfigureResponse, error) {
	c := &config{trustDomain: req.CoreConfiguration.GetTrustDomain()}
	if err := hcl.Decode(c, req.HclConfiguration); err != nil || c.Dir == "" {
		return nil, status.Errorf(codes.InvalidArgument, "dir is required (%v)", err)
	}
	b.config.Store(c)
	b.log.Info("test plugin is configured", "trust_domain", c.trustDomain)
	fmt.Println("test plugin prints")
	b.record("configured %d %q", os.Getpid(), c.Note)
	return &configv1.ConfigureResponse{}, nil
}

// Close runs at Deinit.
func (b *base) Close() error {
	b.record("closed")
	return nil
}

// path returns the path of a file in the plugin's folder.
func (b *base) path(name string) string { return filepath.Join(b.config.Load().Dir, name) }

// record appends an event, after the process ID of the server or agent.
func (b *base) record(format string, values ...any) {
	file, err := os.OpenFile(b.path("events"), os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return
	}
	defer file.Close()
	fmt.Fprintf(file, "%d %s\n", os.Getppid(), fmt.Sprintf(format, values...))
}

// begin is the start of every call. It counts the call, and applies the fault that the test has set.
func (b *base) begin(ctx context.Context) (invalid bool, err error) {
	if _, err := b.metrics.IncrCounter(ctx, &metricsv1.IncrCounterRequest{Key: []string{"test", "calls"}, Val: 1}); err != nil {
		return false, err
	}
	fault, _ := os.ReadFile(b.path("fault"))
	switch string(fault) {
	case "crash":
		os.Exit(3)
	case "hang":
		time.Sleep(time.Hour)
	case "error":
		return false, status.Error(codes.PermissionDenied, "the test says no")
	}
	return string(fault) == "invalid", nil
}
