package ui

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/admin"
	"unibus.internal/cli/unibusctl/nodes"
	"unibus.internal/cli/unibusctl/term"
)

// recall is how long the page shows the last report of the nodes about each other,
// while no newer one arrives. What a node reports about itself is never older than a
// second or so.
const recall = 20 * time.Second

// watch asks the nodes for their health once a second while a page is open. It is safe
// for concurrent use.
type watch struct {
	server *server
	local  bool // all nodes are on this machine, started by make up

	mu     sync.Mutex
	eyes   int // number of open pages
	opened bell
	health []nodes.Health
	known  *bus.Cluster      // the nodes' reports about each other; nil: none, or the user is no admin
	told   time.Time         // when cluster was received
	since  map[string]change // by name of the node
	seen   picture
	saved  *saved
	asked  time.Time              // when backup was last requested
	seats  map[bus.UserKey]string // the node to which each user was last connected while it was up
}

// change is the last time a node failed or came back.
type change struct {
	well bool
	at   time.Time // zero: the state has not changed since the first poll
}

func newWatch(s *server) *watch {
	w := &watch{
		server: s, local: true, since: map[string]change{}, seats: map[bus.UserKey]string{}, seen: draw(nil, nil, s.now(), false),
	}
	for _, u := range s.Reach.API {
		host, _, _ := strings.Cut(nodes.HostPort(u), ":")
		w.local = w.local && nodes.IsLoopback(host)
	}
	return w
}

// watched sets how many pages are open.
func (w *watch) watched(pages int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.eyes == 0 && pages > 0 {
		w.opened.ring()
	}
	w.eyes = pages
}

func (w *watch) run(ctx context.Context) {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for {
		rings := w.opened.rings()
		w.mu.Lock()
		looked := w.eyes > 0
		w.mu.Unlock()
		if looked {
			w.look(ctx)
			w.backup(ctx)
		}
		select {
		case <-rings:
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// look asks all nodes for their health, and, if the user is an admin, one node for
// its view of the cluster.
func (w *watch) look(ctx context.Context) {
	var known *bus.Cluster
	var both sync.WaitGroup
	if w.server.talk.admin() {
		both.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
			defer cancel()
			if c, err := w.server.API.Cluster(ctx); err == nil {
				known = &c
			}
		})
	}
	health, err := w.server.Reach.Health(ctx)
	both.Wait()
	if err != nil || ctx.Err() != nil {
		return // cannot happen: the command has read the same settings
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	switch now := w.server.now(); {
	case known != nil:
		w.told = now
	case now.Sub(w.told) < recall: // after a node dies, the others need a moment to answer
		known = w.known
	}
	w.health, w.known = health, known
	for i, h := range health {
		health[i].Node = w.server.places.name(h.URL, h.Node)
	}
	if known != nil {
		nodes.NameSilent(health, known.Nodes)
	}
	seen := draw(health, known, w.server.now(), w.local)
	if known != nil {
		seen.Upgrade, seen.Finish = unfinished(known)
	}
	for i, s := range seen.Stations {
		was, before := w.since[s.Name]
		if !before || was.well != s.well() {
			was = change{well: s.well()}
			if before {
				was.at = w.server.now()
			}
			w.since[s.Name] = was
		}
		if !s.well() && !was.at.IsZero() {
			seen.Stations[i].Since = &was.at
		}
	}
	if known != nil {
		seen.Saved = w.saved
	}
	w.seen = seen
	w.server.dataChanged.ring()
}

// pollBackup requests the time of the latest backup, at most once a minute. Backups are audited from level 7 on.
func (w *watch) backup(ctx context.Context) {
	w.mu.Lock()
	ask := w.known != nil && w.known.Level >= 7 && w.server.now().Sub(w.asked) >= time.Minute
	if ask {
		w.asked = w.server.now()
	}
	w.mu.Unlock()
	if !ask {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	last, _, err := w.server.API.Audit(ctx, bus.AuditQuery{Action: admin.BackupCreate, Result: "ok", Newest: true, Limit: 1})
	if err != nil {
		return // keep the previous result
	}
	s := &saved{Old: true}
	if len(last) > 0 {
		s = &saved{At: last[0].At, Old: w.server.now().Sub(last[0].At) > backupsEvery, Say: term.Printable(last[0].Detail)}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.saved = s
}

// picture returns the result of the latest poll.
func (w *watch) picture() picture {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.seen
}

// guest is a user who is connected to a node.
type guest struct {
	Name  string `json:"name"`
	Moved bool   `json:"moved,omitempty"` // they were connected to a node that is down now
}

// seat returns who is connected to each node, each user once per node.
func (w *watch) seat(all []bus.ConnectionInfo) map[string][]guest {
	w.mu.Lock()
	defer w.mu.Unlock()
	gone := map[string]bool{}
	for _, s := range w.seen.Stations {
		gone[s.Name] = s.Is == down
	}
	out := map[string][]guest{}
	for _, c := range all {
		g := guest{Name: cmp.Or(string(c.Handle), c.NKey[:8]), Moved: gone[w.seats[c.SignPub]]}
		if !g.Moved {
			w.seats[c.SignPub] = c.Server
		}
		if !slices.ContainsFunc(out[c.Server], func(o guest) bool { return o.Name == g.Name }) {
			out[c.Server] = append(out[c.Server], g)
		}
	}
	for _, here := range out {
		slices.SortFunc(here, func(a, b guest) int { return cmp.Compare(a.Name, b.Name) })
	}
	return out
}
