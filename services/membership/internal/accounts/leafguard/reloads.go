// Package leafguard keeps leaf nodes from bypassing access control. It checks that the local nats-server's leaf listener has
// no credentials of its own, and closes leaf connections that were opened under an outdated configuration.
package leafguard

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/internal/account/leaflink"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/tick"
)

const (
	checkInterval = 2 * time.Second
	checkTimeout  = time.Minute
)

// Config configures WatchReloads.
type Config struct {
	Node    string
	Conn    *nats.Conn // in account CTRL
	Monitor *sys.Monitor
	Log     *slog.Logger
}

// WatchReloads closes leaf node connections that were opened under an outdated server configuration, until ctx is
// canceled. unibusctl closes them itself before it reports a change as done, so this covers manual reloads and
// interrupted commands.
func WatchReloads(ctx context.Context, cfg Config) {
	w := reloadWatch{Config: cfg}
	for tick.Pause(ctx, tick.UntilNextTick(time.Now(), checkInterval)) == nil {
		serverID := cfg.Conn.ConnectedServerId()
		if serverID == "" || serverID == w.serverWithoutListener {
			continue
		}
		if err := w.check(ctx, serverID); err != nil && ctx.Err() == nil {
			cfg.Log.Warn("links of leaf nodes may still follow the server's former configuration", "err", err)
		}
	}
}

type reloadWatch struct {
	Config
	serverWithoutListener string            // ID of a server without a leaf listener; only a restart changes that
	appliedMetadata       map[string]string // of the configuration that all connections follow; nil if unknown
	appliedLoadTime       time.Time         // when the server loaded that configuration
}

// check closes the local server's leaf node connections that a configuration reload has made outdated, or whose account
// no longer allows leaf nodes.
func (w *reloadWatch) check(ctx context.Context, serverID string) error {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()

	varz, err := w.Monitor.Varz(ctx)
	if err != nil {
		return nil //nolint:nilerr // the node's health reports a silent monitor
	}

	// The server has no leaf node listener, so skip it until it restarts.
	if varz.Leaf.Port == 0 {
		w.serverWithoutListener = serverID
		return nil
	}

	// The account lists are read after the load time, so they may belong to a reload that hasn't finished. Act on them
	// only once its time is known, or the connections from just before it would stay open.
	if w.appliedMetadata != nil && varz.ConfigLoadTime.Equal(w.appliedLoadTime) {
		varz.Metadata = w.appliedMetadata
	}

	// Select the connections from before the last reload in the accounts whose settings changed, and any in an account
	// that doesn't allow leaf nodes.
	toClose := leaflink.Selection{
		Node: w.Node, MustReconnect: leaflink.Outdated(w.appliedMetadata, varz.Metadata), AllowingLeaves: sys.LeafAccountsIn(varz.Metadata),
		StartedBefore: varz.ConfigLoadTime,
	}

	// At the first check, the previous configuration is unknown, so any connection from before the last reload may be
	// outdated.
	if w.appliedMetadata == nil {
		toClose.MustReconnect = toClose.AllowingLeaves
	}

	if len(toClose.MustReconnect) > 0 || w.hasLinkOutside(ctx, toClose.AllowingLeaves) {
		closed, err := leaflink.Close(ctx, w.Conn, toClose)
		if err != nil {
			return err
		}
		if closed > 0 {
			w.Log.Info("links of leaf nodes were closed after a reload", "links", closed)
		}
	}

	w.appliedMetadata = varz.Metadata
	w.appliedLoadTime = varz.ConfigLoadTime
	return nil
}

// hasLinkOutside reports whether the server has a leaf node connection to an application account that isn't in allowed.
// That can happen if its login overlapped the reload.
func (w *reloadWatch) hasLinkOutside(ctx context.Context, allowed []bus.AppAccount) bool {
	leafz, _ := w.Monitor.Leafz(ctx) // on error, the next check tries again
	for _, link := range leafz.Links {
		if account, isApp := bus.AppAccountOf(link.Account); isApp && !slices.Contains(allowed, account) {
			return true
		}
	}
	return false
}
