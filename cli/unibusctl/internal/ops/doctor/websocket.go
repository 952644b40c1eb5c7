package doctor

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus/wire/protocol"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/internal/natsd/sys"
)

// checkWebSocket repeats the login and permission checks of the NATS port on the node's WebSocket endpoint.
func (c *checker) checkWebSocket(ctx context.Context, n *targetNode, probes *probeSet) {
	if !<-n.offersWebSocket { // wait until the API check has found out
		return
	}

	url := nodes.WebSocketURLs([]string{n.apiURL})
	var memberErr, revokedErr, opsErr error
	var work sync.WaitGroup
	work.Go(func() { memberErr = c.tryMemberPermissions(ctx, url, probes) })
	work.Go(func() {
		revokedErr = c.tryRefusedLogin(url, "a revoked user", nats.Nkey(probes.revoked.key.NKey(), probes.revoked.keyPair.Sign))
	})

	// The operator's key is valid on the NATS port, but must be rejected over WebSocket.
	if ops, err := userfile.ReadSeed(c.Reach.OpsSeed); err == nil {
		defer ops.Wipe()
		key, _ := ops.PublicKey()
		opsErr = c.tryRefusedLogin(url, "the ops key", nats.Nkey(key, ops.Sign))
	}
	work.Wait()

	c.addOKOrError(n.name, "websocket", "journalctl -u unibus-membership, on the node",
		"a member has the room and nothing else; a revoked user and the ops key are refused", errors.Join(memberErr, revokedErr, opsErr))
}

// tryMemberPermissions returns an error unless the member of the probe room can use that room at url, and nothing else.
func (c *checker) tryMemberPermissions(ctx context.Context, url string, probes *probeSet) error {
	nc, err := c.connectAs(url, probes.member)
	if err != nil {
		return err
	}
	defer nc.Close()

	if err := c.tryEcho(ctx, nc, probes); err != nil {
		return err
	}
	return c.tryPermissions(ctx, nc, nil, forbiddenOperations(probes, probes.member.key, probes.nonMember.key))
}

// offersWebSocket reports whether a ready node has a WebSocket endpoint, by sending it a plain GET request.
func (c *checker) offersWebSocket(ctx context.Context, n *targetNode) bool {
	ctx, cancel := context.WithTimeout(ctx, c.stepTimeout(requestTimeout))
	defer cancel()

	tlsConfig, _ := sys.TLSConfig(c.Reach.CA) // fetchHealth has already read this file
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, n.apiURL+protocol.WebSocketPath, nil)
	if err != nil {
		return false
	}
	resp, err := (&http.Transport{TLSClientConfig: tlsConfig, DisableKeepAlives: true}).RoundTrip(req)
	if err != nil {
		c.addSkipped("WebSocket on " + n.name + ": " + err.Error())
		return false
	}
	_ = resp.Body.Close()

	// The endpoint responds with 400, because this isn't a handshake. A node with WebSocket disabled responds with 404.
	return resp.StatusCode == http.StatusBadRequest
}

// tryRefusedLogin returns an error unless the server at url rejects login. who describes the login in that error.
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
