package nodes

import (
	"context"
	"net/url"
	"strings"

	"unibus.internal/bus/sys"
)

// ClosedPort is a client port with which this machine gets no TLS connection.
type ClosedPort struct {
	Node    string `json:"node,omitempty"` // empty if the addresses do not tell, as behind a load balancer
	Address string `json:"address"`
	Error   string `json:"error"`

	apiURL string // of the same node, if that is known
}

// TryClientPorts returns those of r.NATS that fail a TLS handshake. It logs nobody in, and skips addresses of WebSocket.
func (r Reach) TryClientPorts(ctx context.Context) (closed []ClosedPort) {
	trust, err := sys.TLSConfig(r.CA)
	if err != nil {
		return nil // Health reports that
	}
	ctx, cancel := context.WithTimeout(ctx, r.StepTimeout(healthTimeout))
	defer cancel()
	failures, _ := MapConcurrently(r.NATS, func(server string) (error, error) {
		if strings.HasPrefix(server, "wss://") {
			return nil, nil
		}
		return sys.CheckTLS(ctx, "tls://"+HostPort(server), trust), nil
	})
	for i, err := range failures {
		if err == nil {
			continue
		}
		port := ClosedPort{Address: HostPort(r.NATS[i]), apiURL: r.APIBeside(i)}
		port.Error = strings.TrimPrefix(err.Error(), "tls://"+port.Address+": ")
		closed = append(closed, port)
	}
	return closed
}

// APIBeside returns the URL of the API on the node of r.NATS[i], or "" if the addresses do not tell.
func (r Reach) APIBeside(i int) string {
	if len(r.API) != len(r.NATS) || hostOf(r.API[i]) != hostOf(r.NATS[i]) {
		return ""
	}
	return r.API[i]
}

func hostOf(address string) string { return (&url.URL{Host: HostPort(address)}).Hostname() }

// ClosedAtServingNodes returns the closed ports that no missing node explains, with the names of their nodes. They are no part of
// the verdict, because some teams let only their programs reach that port.
func (v Verdict) ClosedAtServingNodes(closed []ClosedPort) []ClosedPort {
	unexplained := []ClosedPort{}
	for _, port := range closed {
		for _, n := range v.NodesIn(Serving) {
			if n.Health != nil && n.Health.URL == port.apiURL {
				port.Node = n.Name
			}
		}
		if port.Node != "" || len(v.Missing()) == 0 {
			unexplained = append(unexplained, port)
		}
	}
	return unexplained
}
