package appwatch

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/internal/account/sites"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/tick"
)

// This file asks sites about their streams. Each site is asked by the node that has its oldest link, because the link may be
// slow or metered.

const (
	siteCheckInterval = 30 * time.Second
	siteTimeout       = 15 * time.Second
	// maxSiteBackoff is how often the interval doubles for a site that doesn't answer. An answer above max_payload closes the
	// link, so asking again and again could do harm.
	maxSiteBackoff = 5
	// cloneTimeout is how long to wait for a response from a second host that runs as the same site.
	cloneTimeout = 5 * time.Second
)

// siteChecker is the state of checkSites.
type siteChecker struct {
	*Watcher
	conns   map[bus.AppAccount]*nats.Conn
	askedAt map[siteKey]time.Time
}

// checkSites periodically checks the streams of remote sites, until ctx is canceled. It is separate from Run's loop, so
// that a slow site doesn't delay the statistics.
func (w *Watcher) checkSites(ctx context.Context) {
	c := siteChecker{w, map[bus.AppAccount]*nats.Conn{}, map[siteKey]time.Time{}}
	defer c.disconnectExcept(nil)
	for tick.Pause(ctx, pollInterval/2) == nil {
		c.checkDueSites(ctx)
	}
}

// checkDueSites checks, in parallel, the remote sites that this node is responsible for and that are due. It closes the
// account connections that are no longer needed.
func (c *siteChecker) checkDueSites(ctx context.Context) {
	c.mu.Lock()
	hasSites := len(c.knownSites) > 0
	c.mu.Unlock()

	if !hasSites {
		c.disconnectExcept(nil)
		return
	}

	stats := c.currentStats()
	neededAccounts := map[bus.AppAccount]bool{}
	dueSites := map[bus.AppAccount][]*site{}
	for _, s := range stats.sites {
		if s.checkedBy != c.cfg.Node {
			delete(c.askedAt, s.key())
			continue
		}
		neededAccounts[s.Account] = true

		// Back off exponentially from a site that doesn't respond. The slack of a quarter poll keeps a check from
		// slipping to the next poll because of timer jitter.
		interval := siteCheckInterval << min(max(s.check.Failures-1, 0), maxSiteBackoff)
		if time.Since(c.askedAt[s.key()]) >= interval-pollInterval/4 {
			dueSites[s.Account] = append(dueSites[s.Account], s)
			c.askedAt[s.key()] = time.Now()
		}
	}

	c.disconnectExcept(neededAccounts)
	var wg sync.WaitGroup
	for account, accountSites := range dueSites {
		nc, err := c.connect(account)
		if err != nil {
			c.cfg.Log.Warn("cannot log in to check the account's sites", "account", account, "err", err)
			continue
		}
		wg.Go(func() { c.checkAccount(ctx, nc, accountSites, stats) })
	}
	wg.Wait()
}

// connect returns a connection to account. Connections are cached, because every login is written to the audit log.
func (c *siteChecker) connect(account bus.AppAccount) (*nats.Conn, error) {
	if nc := c.conns[account]; nc != nil && !nc.IsClosed() {
		return nc, nil
	}
	nc, err := c.cfg.DialAccount(account)
	if err == nil {
		c.conns[account] = nc
	}
	return nc, err
}

func (c *siteChecker) disconnectExcept(neededAccounts map[bus.AppAccount]bool) {
	for account, nc := range c.conns {
		if !neededAccounts[account] {
			nc.Close()
			delete(c.conns, account)
		}
	}
}

// checkAccount checks the given remote sites of one account in parallel, and stores the results.
func (c *siteChecker) checkAccount(ctx context.Context, nc *nats.Conn, dueSites []*site, stats *mergedStats) {
	// A site with two links under the same server name may have been cloned onto a second host, so count how many
	// servers respond for it.
	suspects := slices.DeleteFunc(slices.Clone(dueSites), func(s *site) bool { return !s.hasDuplicateServerName })
	responders := countResponders(ctx, nc, suspects)

	var wg sync.WaitGroup
	for _, s := range dueSites {
		wg.Go(func() {
			check := s.check.next()

			// Don't check a cloned site's streams, because either host could respond.
			check.IsCloned = responders[s.Name] > 1
			if !check.IsCloned {
				ctx, cancel := context.WithTimeout(ctx, siteTimeout)
				defer cancel()
				check.update(ctx, linkedSite{nc, s.Name}, s, stats, c.cfg.Now())
			}

			c.mu.Lock()
			defer c.mu.Unlock()
			c.keepNewerCheckLocked(s.key(), check)
		})
	}
	wg.Wait()
}

// countResponders sends one JetStream request to each remote site, and counts the servers that respond within
// cloneTimeout. More than one means that the site was cloned: in a site's own cluster only the leader responds, and a
// dead link that isn't closed yet doesn't respond at all.
func countResponders(ctx context.Context, nc *nats.Conn, targets []*site) map[bus.Handle]int {
	responders := map[bus.Handle]int{}
	if len(targets) == 0 {
		return responders
	}

	inbox := nc.NewInbox() + "."
	sub, err := nc.SubscribeSync(inbox + "*")
	if err != nil {
		return responders
	}
	defer func() { _ = sub.Unsubscribe() }()

	for _, s := range targets {
		// The offset keeps the answer small. If the request can't be sent, the site is asked again at its next check.
		_ = nc.PublishRequest(sites.Subject(s.Name, "STREAM.LIST"), inbox+string(s.Name), []byte(`{"offset":1000000}`))
	}

	ctx, cancel := context.WithTimeout(ctx, cloneTimeout)
	defer cancel()
	for ctx.Err() == nil && sub.IsValid() {
		if m, err := sub.NextMsgWithContext(ctx); err == nil && sites.Decode(m.Data, &sites.Streams{}) == nil {
			responders[bus.Handle(m.Subject[len(inbox):])]++
		}
	}
	return responders
}

// siteServer is the nats-server at a site.
type siteServer interface {
	streams(ctx context.Context) (sites.Streams, error)
	storedAt(ctx context.Context, stream string, seq uint64) (time.Time, error)
}

type linkedSite struct {
	nc   *nats.Conn
	name bus.Handle
}

func (l linkedSite) streams(ctx context.Context) (sites.Streams, error) {
	return sites.ListStreams(ctx, l.nc, l.name)
}

func (l linkedSite) storedAt(ctx context.Context, stream string, seq uint64) (time.Time, error) {
	var response struct {
		Message struct {
			Time time.Time `json:"time"`
		} `json:"message"`
	}
	err := sites.Request(ctx, l.nc, l.name, "STREAM.MSG.GET."+stream, jsapi.Fields{"seq": seq}, &response)
	return response.Message.Time, err
}
