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
	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
	"unibus.internal/internal/leaflink"
	"unibus.internal/internal/monitoring"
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

// WatchReloads closes outdated links until ctx ends. unibusctl closes them itself before it reports a change as done. This is for
// a reload by hand, and for a command that was interrupted.
func WatchReloads(ctx context.Context, cfg Config) {
	w := reloadWatch{Config: cfg}
	for stream.Pause(ctx, bus.UntilNextTick(time.Now(), checkInterval)) == nil {
		server := cfg.Conn.ConnectedServerId()
		if server == "" || server == w.withoutListener {
			continue
		}
		if err := w.check(ctx, server); err != nil && ctx.Err() == nil {
			cfg.Log.Warn("links of leaf nodes may still follow the server's former configuration", "err", err)
		}
	}
}

type reloadWatch struct {
	Config
	withoutListener string            // ID of a server that has no leaf listener, which only a restart changes
	metadata        map[string]string // of the configuration that all links follow; nil: unknown
}

func (w *reloadWatch) check(ctx context.Context, server string) error {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	varz, err := w.Monitor.Varz(ctx)
	if err != nil {
		return nil //nolint:nilerr // the node's health reports a silent monitor
	}
	if varz.Leaf.Port == 0 {
		w.withoutListener = server
		return nil
	}
	links := leaflink.Selection{
		Node: w.Node, Accounts: leaflink.Outdated(w.metadata, varz.Metadata), Allowed: sys.LeafAccountsIn(varz.Metadata),
		Before: varz.ConfigLoadTime,
	}
	if w.metadata == nil {
		links.Accounts = links.Allowed
	}
	if len(links.Accounts) > 0 || w.hasLinkOutside(ctx, links.Allowed) {
		closed, err := leaflink.Close(ctx, w.Conn, links)
		if err != nil {
			return err
		}
		if closed > 0 {
			w.Log.Info("links of leaf nodes were closed after a reload", "links", closed)
		}
	}
	w.metadata = varz.Metadata
	return nil
}

// hasLinkOutside reports whether the server has a link to an application account that is not allowed. Its login can have overlapped
// the reload.
func (w *reloadWatch) hasLinkOutside(ctx context.Context, allowed []bus.AppAccount) bool {
	type link struct {
		Account string `json:"account"`
	}
	var leafz struct {
		Links []link `json:"leafs"`
	}
	_ = monitoring.Get(ctx, w.Monitor, "/leafz", &leafz) // the next check asks again
	return slices.ContainsFunc(leafz.Links, func(l link) bool {
		account, isApp := bus.AppAccountOf(l.Account)
		return isApp && !slices.Contains(allowed, account)
	})
}
