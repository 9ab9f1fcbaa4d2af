// Stands in for Kubernetes' node-driver-registrar, which needs far larger libraries: it registers a CSI driver with the kubelet.
package main

import (
	"flag"
	"log"
	"net"
	"net/http"
	"os"
	"path/filepath"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/types/known/emptypb"
)

func main() {
	driverSocket := flag.String("csi-address", "", "socket of the driver")
	hostSocket := flag.String("kubelet-registration-path", "", "the same socket on the node")
	healthPort := flag.String("health-port", "", "port of /healthz")
	flag.Parse()
	name := filepath.Base(filepath.Dir(*hostSocket))

	socket := "/registration/" + name + "-reg.sock"
	if err := os.RemoveAll(socket); err != nil {
		log.Fatal(err)
	}
	listener, err := net.Listen("unix", socket)
	if err != nil {
		log.Fatal(err)
	}
	http.HandleFunc("/healthz", func(response http.ResponseWriter, _ *http.Request) {
		if _, err := os.Stat(*driverSocket); err != nil {
			http.Error(response, err.Error(), http.StatusInternalServerError)
		}
	})
	go func() { log.Fatal(http.ListenAndServe(":"+*healthPort, nil)) }()

	// PluginInfo answers GetInfo. The response of the only other method has no fields, so the kubelet ignores them there.
	info := pluginInfo("CSIPlugin", name, *hostSocket, "1.0.0")
	log.Fatal(grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
		if err := stream.RecvMsg(&emptypb.Empty{}); err != nil {
			return err
		}
		return stream.SendMsg(info)
	})).Serve(listener))
}

// Returns a message whose fields 1, 2, … are these strings.
func pluginInfo(fields ...string) *emptypb.Empty {
	var encoded []byte
	for index, field := range fields {
		encoded = protowire.AppendTag(encoded, protowire.Number(index+1), protowire.BytesType)
		encoded = protowire.AppendString(encoded, field)
	}
	message := &emptypb.Empty{}
	message.ProtoReflect().SetUnknown(encoded)
	return message
}
