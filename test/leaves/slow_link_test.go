package leaves

import (
	"fmt"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/tier"
)

// limitWindows follows the manual's steps for a slow link. The site mirrors CATALOG, and the cluster sources SCANS.
func (w world) limitWindows(office, site *nats.Conn, name string) {
	createStream(w.T, newJetStream(w.T, office), jetstream.StreamConfig{Name: "CATALOG", Replicas: 3})
	window := w.recipe("window.json", name)
	w.call(office, "CONSUMER.CREATE.CATALOG."+name, map[string]any{"stream_name": "CATALOG", "config": window})
	w.call(site, "STREAM.CREATE.CATALOG", w.recipe("catalog.json", name))

	createStream(w.T, newJetStream(w.T, site), jetstream.StreamConfig{Name: "SCANS"})
	window["deliver_subject"] = "copy." + name + ".SCANS"
	w.call(site, "CONSUMER.CREATE.SCANS."+name, map[string]any{"stream_name": "SCANS", "config": window})
	w.call(office, "STREAM.CREATE.SCANS", map[string]any{"name": "SCANS", "num_replicas": 3, "sources": []any{map[string]any{
		"name": "SCANS", "external": map[string]any{"api": "$JS." + name + ".API"},
		"consumer": map[string]any{"name": name, "deliver_subject": window["deliver_subject"]},
	}}})
}

// 30 MB cross a link of 2 Mbit/s in each direction. The link stays open, and status shows the backlogs.
func TestBacklogCrossesSlowLink(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const messages, size = 1500, 20_000
	w := start(t, cluster.Options{Long: true})
	dir := w.siteDir("ship")
	w.reroute(dir, w.StartLink(50*time.Millisecond, 2_000_000).RelayTo)
	site := external.StartSite(t, w.server(), dir)
	site.WaitForLink()
	office, local := w.client(1, "office", "shop"), site.Connect()
	w.limitWindows(office, local, "ship")
	began := time.Now()
	for range messages {
		for subject, nc := range map[string]*nats.Conn{"CATALOG": office, "SCANS": local} {
			_, err := nc.Request(subject, make([]byte, size), patience)
			must(t, err)
		}
	}
	w.waitSlowly("status to show both backlogs", func() error {
		s := w.siteStatuses()["ship"]
		if s.BacklogToCluster == nil || s.BacklogToSite == nil || min(*s.BacklogToCluster, *s.BacklogToSite) == 0 {
			return fmt.Errorf("%+v", s)
		}
		return nil
	})
	for name, nc := range map[string]*nats.Conn{"CATALOG": local, "SCANS": office} {
		w.waitSlowly("all of "+name, func() error {
			s, err := newJetStream(t, nc).Stream(t.Context(), name)
			if err == nil && s.CachedInfo().State.Msgs != messages {
				return fmt.Errorf("%d messages have arrived", s.CachedInfo().State.Msgs)
			}
			return err
		})
	}
	t.Logf("both backlogs crossed in %s", time.Since(began).Round(time.Second))
	if s := w.siteStatuses()["ship"]; s.Links != 1 || s.Since.After(began) || len(s.Problems) > 0 {
		t.Errorf("the link has closed: %+v\n%s", s, cluster.Tail(site.Log, 20))
	}
}

// The generated files link over a round trip of 1.5 s, at which the node's greeting takes 3 s.
func TestSiteLinksWithHighLatency(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := start(t, cluster.Options{})
	dir := w.siteDir("ship")
	w.reroute(dir, w.StartLink(1500*time.Millisecond, 2_000_000).RelayTo)
	site := external.StartSite(t, w.server(), dir)
	w.waitForOutput("status", "Site shop/ship: linked")
	_, err := site.Connect().Request("$JS.hub.API.INFO", nil, patience)
	must(t, err)
}
