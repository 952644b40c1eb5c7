package nodes

import (
	"context"
	"net/url"
	"strings"

	"unibus.internal/bus/wire/natsinfo"
	"unibus.internal/internal/natsd/sys"
)

// ClosedPort is a NATS client port to which this host can't make a TLS connection.
type ClosedPort struct { // empty if the addresses don't identify the node, as behind a load balancer
	Node    string `json:"node,omitempty"` // empty if the addresses do not tell, as behind a load balancer
	Address string `json:"address"`
	Error   string `json:"error"`

	apiURL string // the same node's API, if known
}

// TryClientPorts attempts a TLS handshake with each server in r.NATS, and returns the ports at which it fails. It
// doesn't log in, and it skips WebSocket URLs.
func (r Reach) TryClientPorts(ctx context.Context) (closed []ClosedPort) {
	tlsConfig, err := sys.TLSConfig(r.CA)
	if err != nil {
		return nil // Reach.Health reports a bad CA file
	}

	ctx, cancel := context.WithTimeout(ctx, r.StepTimeout(healthTimeout))
	defer cancel()
	failures, _ := MapConcurrently(r.NATS, func(server string) (error, error) {
		if strings.HasPrefix(server, "wss://") {
			return nil, nil
		}
		return natsinfo.CheckTLS(ctx, "tls://"+HostPort(server), tlsConfig), nil
	})

	for i, err := range failures {
		if err == nil {
			continue
		}
		port := ClosedPort{Address: HostPort(r.NATS[i]), apiURL: r.APIURLForServer(i)}
		port.Error = strings.TrimPrefix(err.Error(), "tls://"+port.Address+": ")
		closed = append(closed, port)
	}
	return closed
}

// APIURLForServer returns the URL of the API on the same node as the server r.NATS[i], or "" if the two lists of URLs
// don't correspond.
func (r Reach) APIURLForServer(i int) string {
	if len(r.API) != len(r.NATS) || hostOf(r.API[i]) != hostOf(r.NATS[i]) {
		return ""
	}
	return r.API[i]
}

func hostOf(address string) string { return (&url.URL{Host: HostPort(address)}).Hostname() }

// ClosedAtServingNodes returns the closed NATS client ports that aren't explained by a node being out of service, with
// the node's name filled in where it is known. Closed ports don't affect the cluster's health verdict, because some
// teams let only their applications reach that port.
func (v Verdict) ClosedAtServingNodes(closed []ClosedPort) []ClosedPort {
	unexplained := []ClosedPort{}
	for _, port := range closed {
		for _, n := range v.NodesIn(Serving) {
			if n.Health != nil && n.Health.URL == port.apiURL {
				port.Node = n.Name
			}
		}

		// Report the port if it belongs to a serving node. If its node is unknown, report it only if no node is
		// missing, because it may belong to that node.
		if port.Node != "" || len(v.Missing()) == 0 {
			unexplained = append(unexplained, port)
		}
	}
	return unexplained
}
