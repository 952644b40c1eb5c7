package appwatch

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/account/sites"
	"unibus.internal/internal/natsd/jsapi"
)

func (h *heldServer) links(context.Context) (map[bus.AppAccount][]siteLink, error) {
	return map[bus.AppAccount][]siteLink{"shop": h.linked}, nil
}

// heldSite stands for a site with the stream SALES, because these tests need days to pass. test/leaves has real ones.
type heldSite struct {
	created time.Time
	stored  []time.Time // by sequence number, from 1
	isMute  bool
	isSlow  bool // it lists its streams, but doesn't send a message in time
}

func (h *heldSite) streams(context.Context) (sites.Streams, error) {
	if h.isMute {
		return sites.Streams{}, sites.ErrNoAnswer
	}
	info := jsapi.StreamInfo{Created: h.created, Config: jsapi.StreamConfig{Name: "SALES"}}
	count := uint64(len(h.stored))
	info.State = jsapi.StreamState{Messages: count, FirstSeq: 1, LastSeq: count, LastTime: h.stored[count-1]}
	return sites.Streams{List: []jsapi.StreamInfo{info}, Total: 1}, nil
}

func (h *heldSite) storedAt(_ context.Context, _ string, seq uint64) (time.Time, error) {
	if h.isSlow {
		return time.Time{}, sites.ErrNoAnswer
	}
	if seq > uint64(len(h.stored)) {
		return time.Time{}, errors.New("no such message")
	}
	return h.stored[seq-1], nil
}

// siteTrio is a cluster whose stream SALES sources that of the site store7.
type siteTrio struct {
	*trio
	held *heldSite
}

func newSiteTrio(t *testing.T) siteTrio {
	tr := siteTrio{newTrio(t), &heldSite{created: start}}
	tr.sites = []KnownSite{{Name: "store7", Account: "shop", NKey: "U7", LastSeen: start}}
	tr.store(50)
	tr.copyUpTo(50)
	tr.linkTo("n1")
	tr.check(2)
	return tr
}

func (tr siteTrio) store(count int) {
	for range count {
		tr.now = tr.now.Add(time.Millisecond)
		tr.held.stored = append(tr.held.stored, tr.now)
	}
}

func (tr siteTrio) copyUpTo(seq uint64) {
	s := serverStream{Name: "SALES", Group: jsapi.Cluster{Leader: "n1"}}
	s.Sources = []serverOrigin{{Name: "SALES", External: &jsapi.External{APIPrefix: "$JS.store7.API"}, Seq: seq}}
	for _, server := range tr.servers {
		server.held.Streams = []serverStream{s}
	}
}

func (tr siteTrio) linkTo(node string) {
	for name, server := range tr.servers {
		server.linked = nil
		if name == node {
			server.linked = []siteLink{{NKey: "U7", Server: "store7", Version: "2.15.4", Start: tr.now}}
		}
	}
}

// check lets the node that has the link check the site.
func (tr siteTrio) check(times int) {
	for range times {
		tr.run(3, trioNodes...)
		w := tr.watchers[tr.watchers["n1"].currentStats().sites[0].checkedBy]
		s := w.currentStats().sites[0]
		check := s.check.next()
		check.update(tr.t.Context(), tr.held, s, w.currentStats(), tr.now)
		w.keepNewerCheckLocked(s.key(), check)
	}
	tr.run(1, trioNodes...)
}

func (tr siteTrio) status(node string) bus.SiteStatus {
	return tr.watchers[node].Sites(func(bus.AppAccount) bool { return true })[0]
}

func (tr siteTrio) wantProblems(when string, want ...bus.SiteProblem) {
	tr.t.Helper()
	for _, node := range trioNodes {
		if got := tr.status(node).Problems; !slices.Equal(got, want) {
			tr.t.Errorf("%s, %s reports %q; want %q", when, node, got, want)
		}
	}
}

func TestRewoundSiteIsFoundAfterARollingRestart(t *testing.T) {
	tr := newSiteTrio(t)
	tr.linkTo("")
	for _, node := range trioNodes {
		tr.restart(node)
		tr.run(2, trioNodes...)
	}
	tr.held.stored = tr.held.stored[:10]
	tr.store(60)
	tr.copyUpTo(70)
	tr.linkTo("n2")
	tr.held.isSlow = true
	tr.check(2)
	tr.held.isSlow = false
	tr.check(1)
	tr.wantProblems("after an image that has passed its old position", bus.SiteRewound)
	tr.held.isMute = true
	tr.check(2)
	tr.wantProblems("while the site doesn't answer", bus.SiteRewound)
	tr.held.isMute = false
	tr.now = tr.now.Add(skipReportPeriod)
	tr.check(1)
	tr.wantProblems("a week later")
}

func TestNewDiskIsOnlyReportedIfTheClusterKeepsItsPosition(t *testing.T) {
	tr := newSiteTrio(t)
	*tr.held = heldSite{created: tr.now}
	tr.store(5)
	tr.linkTo("n3")
	tr.check(1)
	tr.wantProblems("before the source has noticed the new stream")
	tr.check(1)
	tr.wantProblems("while the source waits for message 51", bus.SiteRewound)
	tr.copyUpTo(5)
	tr.check(1)
	tr.wantProblems("once it has started again")
}

func TestSiteOfASilentNodeIsNotCalledAway(t *testing.T) {
	tr := newSiteTrio(t)
	if s := tr.status("n2"); s.State != bus.SiteLinked || s.BacklogToCluster == nil || s.BacklogToSite == nil {
		t.Errorf("while all nodes report: %+v", s)
	}
	tr.run(5, "n2", "n3")
	if s := tr.status("n2"); s.State != bus.SiteUnknown || s.BacklogToCluster != nil {
		t.Errorf("without the node that has its link: %+v", s)
	}
	tr.linkTo("")
	tr.run(1, trioNodes...)
	tr.run(5, "n2", "n3")
	if s := tr.status("n2"); s.State != bus.SiteAway || s.Version != "2.15.4" || !s.Since.Equal(start) {
		t.Errorf("without a node that didn't have it: %+v", s)
	}
	if list := tr.watchers["n2"].Sites(func(bus.AppAccount) bool { return false }); len(list) > 0 {
		t.Errorf("a user without access sees %+v", list)
	}
}

// Go decodes this time, but can't encode it. If it got into a node's report, the other nodes would lose all of that node's figures.
func TestSiteCannotSpoilAReport(t *testing.T) {
	tr := newSiteTrio(t)
	tr.held.created = time.Date(2027, 1, 1, 0, 0, 0, 0, time.FixedZone("", 24*3600))
	tr.held.stored[49] = tr.held.created
	tr.check(1)
	if missing := tr.watchers["n2"].currentStats().missingNodes; len(missing) > 0 {
		t.Errorf("the reports of %v are missing", missing)
	}
}

func TestEveryRewoundStreamIsNamed(t *testing.T) {
	s := &site{check: &siteCheck{Streams: []siteStream{{Name: "COMMANDS", SkippedAt: start}, {Name: "LOGS"}, {Name: "SALES", IsSkipping: true}}}}
	s.addProblems(KnownSite{}, start)
	if len(s.Problems) != 1 || len(s.items) != 2 || !strings.Contains(s.items[0].What, "COMMANDS") || !strings.Contains(s.items[1].What, "SALES") {
		t.Errorf("problems %q with the warnings %+v", s.Problems, s.items)
	}
}
