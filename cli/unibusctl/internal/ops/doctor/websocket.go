package doctor

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/sys"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
)

// checkWebSocket repeats the login and permission checks of the NATS port on the node's WebSocket endpoint.
func (c *checker) checkWebSocket(ctx context.Context, n *targetNode, p *probeSet) {
	if !<-n.offersWebSocket {
		return
	}
	url := nodes.WebSocketURLs([]string{n.apiURL})
	var asMember, asRevoked, asOps error
	var work sync.WaitGroup
	work.Go(func() { asMember = c.tryMemberRights(ctx, url, p) })
	work.Go(func() {
		asRevoked = c.tryRefusedLogin(url, "a revoked user", nats.Nkey(p.revoked.key.NKey(), p.revoked.keyPair.Sign))
	})
	if ops, err := bus.ReadSeed(c.Reach.OpsSeed); err == nil {
		defer ops.Wipe()
		key, _ := ops.PublicKey()
		asOps = c.tryRefusedLogin(url, "the ops key", nats.Nkey(key, ops.Sign))
	}
	work.Wait()
	c.addResult(n.name, "websocket", "journalctl -u unibus-membership, on the node",
		"a member has the room and nothing else; a revoked user and the ops key are refused", errors.Join(asMember, asRevoked, asOps))
}

// tryMemberRights returns an error unless the member of the probe room can use that room at url, and nothing else.
func (c *checker) tryMemberRights(ctx context.Context, url string, p *probeSet) error {
	nc, err := c.connectAs(url, p.member)
	if err != nil {
		return err
	}
	defer nc.Close()
	if err := c.tryEcho(ctx, nc, p); err != nil {
		return err
	}
	return c.tryPermissions(ctx, nc, nil, forbiddenOperations(p, p.member.key, p.nonMember.key))
}

// offersWebSocket reports whether a ready node accepts WebSocket handshakes. Nodes of earlier releases respond with 401, and
// nodes with WebSocket disabled with 404.
func (c *checker) offersWebSocket(ctx context.Context, n *targetNode) bool {
	ctx, cancel := context.WithTimeout(ctx, c.stepTimeout(requestTimeout))
	defer cancel()
	trust, _ := sys.TLSConfig(c.Reach.CA) // Health has read this file
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, n.apiURL+bus.WebSocketPath, nil)
	if err != nil {
		return false
	}
	resp, err := (&http.Transport{TLSClientConfig: trust, DisableKeepAlives: true}).RoundTrip(req)
	if err != nil {
		c.addSkipped("WebSocket on " + n.name + ": " + err.Error())
		return false
	}
	_ = resp.Body.Close()
	return resp.StatusCode == http.StatusBadRequest
}

// tryRefusedLogin returns an error unless the server at url refuses login.
func (c *checker) tryRefusedLogin(url, who string, login nats.Option) error {
	nc, err := nats.Connect(url, c.probeOptions(login)...)
	switch {
	case err == nil:
		nc.Close()
		return newViolation(who + " is ADMITTED")
	case !errors.Is(err, nats.ErrAuthorization):
		return fmt.Errorf("%s %w", who, unansweredLoginError(err))
	}
	return nil
}
