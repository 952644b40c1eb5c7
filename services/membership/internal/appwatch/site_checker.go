package appwatch

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
	"unibus.internal/internal/jsapi"
	"unibus.internal/internal/sites"
)

// This file asks sites about their streams. Each site is asked by the node that has its oldest link, because the link may be
// slow or metered.

const (
	siteCheckInterval = 30 * time.Second
	siteTimeout       = 15 * time.Second
	// maxSiteBackoff is how often the interval doubles for a site that doesn't answer. An answer above max_payload closes the
	// link, so asking again and again could do harm.
	maxSiteBackoff = 5
	// cloneTimeout is how long to wait for a second machine's answer.
	cloneTimeout = 5 * time.Second
)

// siteChecker is the state of checkSites.
type siteChecker struct {
	*Watcher
	conns   map[bus.AppAccount]*nats.Conn
	askedAt map[siteKey]time.Time
}

// checkSites runs until ctx ends. It is separate from Run's loop, so that a slow site delays no statistics.
func (w *Watcher) checkSites(ctx context.Context) {
	c := siteChecker{w, map[bus.AppAccount]*nats.Conn{}, map[siteKey]time.Time{}}
	defer c.disconnectExcept(nil)
	for stream.Pause(ctx, readInterval/2) == nil {
		c.checkDueSites(ctx)
	}
}

func (c *siteChecker) checkDueSites(ctx context.Context) {
	c.mu.Lock()
	hasSites := len(c.knownSites) > 0
	c.mu.Unlock()
	if !hasSites || !c.cfg.MayAskSites() {
		c.disconnectExcept(nil)
		return
	}
	f := c.current()
	isNeeded := map[bus.AppAccount]bool{}
	due := map[bus.AppAccount][]*site{}
	for _, s := range f.sites {
		if s.checkedBy != c.cfg.Node {
			delete(c.askedAt, s.key())
			continue
		}
		isNeeded[s.Account] = true
		interval := siteCheckInterval << min(max(s.check.Failures-1, 0), maxSiteBackoff)
		if time.Since(c.askedAt[s.key()]) >= interval-readInterval/4 {
			due[s.Account] = append(due[s.Account], s)
			c.askedAt[s.key()] = time.Now()
		}
	}
	c.disconnectExcept(isNeeded)
	var checking sync.WaitGroup
	for account, list := range due {
		nc, err := c.connect(account)
		if err != nil {
			c.cfg.Log.Warn("cannot log in to check the account's sites", "account", account, "err", err)
			continue
		}
		checking.Go(func() { c.checkAccount(ctx, nc, list, f) })
	}
	checking.Wait()
}

// connect keeps the connection open, because every login is written to the audit log.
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

func (c *siteChecker) disconnectExcept(isNeeded map[bus.AppAccount]bool) {
	for account, nc := range c.conns {
		if !isNeeded[account] {
			nc.Close()
			delete(c.conns, account)
		}
	}
}

func (c *siteChecker) checkAccount(ctx context.Context, nc *nats.Conn, list []*site, f *mergedStats) {
	answers := countAnswers(ctx, nc, slices.DeleteFunc(slices.Clone(list), func(s *site) bool { return !s.hasNamesakes }))
	var checking sync.WaitGroup
	for _, s := range list {
		checking.Go(func() {
			check := s.check.next()
			if check.IsCloned = answers[s.Name] > 1; !check.IsCloned { // otherwise either machine could answer
				ctx, cancel := context.WithTimeout(ctx, siteTimeout)
				defer cancel()
				check.update(ctx, linkedSite{nc, s.Name}, s, f, c.cfg.Now())
			}
			c.mu.Lock()
			defer c.mu.Unlock()
			c.keepNewerCheck(s.key(), check)
		})
	}
	checking.Wait()
}

// countAnswers sends one request to each site, and counts the servers that answer it. In a site's own cluster, only the leader
// answers. A link that is dead, but not closed yet, doesn't answer at all.
func countAnswers(ctx context.Context, nc *nats.Conn, list []*site) map[bus.Handle]int {
	answers := map[bus.Handle]int{}
	if len(list) == 0 {
		return answers
	}
	inbox := nc.NewInbox() + "."
	sub, err := nc.SubscribeSync(inbox + "*")
	if err != nil {
		return answers
	}
	defer func() { _ = sub.Unsubscribe() }()
	for _, s := range list {
		// The offset keeps the answer small. If the request can't be sent, the site is asked again at its next check.
		_ = nc.PublishRequest(sites.Subject(s.Name, "STREAM.LIST"), inbox+string(s.Name), []byte(`{"offset":1000000}`))
	}
	ctx, cancel := context.WithTimeout(ctx, cloneTimeout)
	defer cancel()
	for ctx.Err() == nil && sub.IsValid() {
		if m, err := sub.NextMsgWithContext(ctx); err == nil && sites.Decode(m.Data, &sites.Streams{}) == nil {
			answers[bus.Handle(m.Subject[len(inbox):])]++
		}
	}
	return answers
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
