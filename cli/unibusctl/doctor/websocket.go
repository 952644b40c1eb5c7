package doctor

import (
	"context"
	"errors"
	"fmt"
	"net/http"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/sys"
	"unibus.internal/cli/unibusctl/nodes"
)

// checkWebSocket repeats the login and permission checks of the NATS port on the node's WebSocket endpoint.
func (c *checker) checkWebSocket(ctx context.Context, n *targetNode, p *probeSet) {
	if n.apiURL == "" || !c.offersWebSocket(ctx, n) {
		return
	}
	bridged := *n
	bridged.natsURL = nodes.WebSocketURLs([]string{n.apiURL})
	nc, why := c.connectAs(&bridged, p.member)
	if nc != nil {
		defer nc.Close()
		if why = c.echoProblem(ctx, nc, p); why == "" {
			why = permissionMismatches(nc, false, forbiddenOperations(p, p.member.key, p.nonMember.key)...)
		}
	}
	if why == "" {
		why = c.refusalProblem(bridged.natsURL, "a revoked user", nats.Nkey(p.revoked.key.NKey(), p.revoked.keyPair.Sign))
	}
	if ops, err := bus.ReadSeed(c.Reach.OpsSeed); why == "" && err == nil {
		defer ops.Wipe()
		key, _ := ops.PublicKey()
		why = c.refusalProblem(bridged.natsURL, "the ops key", nats.Nkey(key, ops.Sign))
	}
	c.addPassOrFail(n.name, "websocket", "journalctl -u unibus-membership, on the node",
		"a member has the room and nothing else; a revoked user and the ops key are refused", why)
}

// offersWebSocket reports whether a node accepts WebSocket handshakes. It returns false for a node that is unreachable or not
// ready, which the "membership" check reports. Nodes of earlier releases respond with 401, and nodes with WebSocket disabled
// with 404.
func (c *checker) offersWebSocket(ctx context.Context, n *targetNode) bool {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	health, err := nodes.Reach{API: []string{n.apiURL}, CA: c.Reach.CA}.Health(ctx)
	if err != nil || !health[0].Ready {
		return false
	}
	trust, _ := sys.TLSConfig(c.Reach.CA) // Health has read this file
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, n.apiURL+bus.WebSocketPath, nil)
	if err != nil {
		return false
	}
	resp, err := (&http.Transport{TLSClientConfig: trust, DisableKeepAlives: true}).RoundTrip(req)
	if err != nil {
		return false
	}
	_ = resp.Body.Close()
	return resp.StatusCode == http.StatusBadRequest
}

// refusalProblem tries to connect to url with login. It returns "" if the server rejects the login as expected, and a
// description of the problem otherwise.
func (c *checker) refusalProblem(url, who string, login nats.Option) string {
	nc, err := nats.Connect(url, c.probeOptions(login)...)
	switch {
	case err == nil:
		nc.Close()
		return who + " is ADMITTED"
	case !errors.Is(err, nats.ErrAuthorization):
		return fmt.Sprintf("%s was not refused, but got no answer: %v", who, err)
	}
	return ""
}
