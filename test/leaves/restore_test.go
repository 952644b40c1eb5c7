package leaves

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus/wire/protocol"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// A restore resumes every kind of copy at a linked site, and is neither blocked nor misled by a frozen site or a lying one.
func TestRestoreWithSites(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := start(t, cluster.Options{Long: true})
	office := w.client(1, "office", "shop")
	hub := newJetStream(t, office)
	linked, frozen := w.newRemoteSite("linked"), w.newRemoteSite("frozen")
	local := newJetStream(t, linked.nc)
	w.siteDir("liar")
	_, err := office.Subscribe("$JS.liar.API.STREAM.LIST", func(m *nats.Msg) {
		_ = m.Respond([]byte(`{"total": 1, "streams": [{"state": {"last_seq": 4611686018427387904},
			"config": {"name": "PRICES", "mirror": {"name": "PRICES", "external": {"api": "$JS.hub.API"}}}}]}`))
	})
	must(t, err)

	// A work queue that sites source. Their filters put each consumer's position beyond its ack floor.
	createStream(t, hub, jetstream.StreamConfig{Name: "COMMANDS", Subjects: []string{"commands.>"}, Retention: jetstream.WorkQueuePolicy, Replicas: 3})
	for _, s := range []*remoteSite{frozen, linked} {
		w.call(s.nc, "STREAM.CREATE.COMMANDS", w.recipe("commands.json", s.name))
		w.wantStoredOnce(s.nc, "COMMANDS", w.send(office, "commands."+s.name+".till", 5))
	}
	// A work queue that has finished all of a site's jobs.
	createStream(t, local, jetstream.StreamConfig{Name: "SALES", Subjects: []string{"sales.linked.>"}})
	jobs := w.recipe("sales.json", "linked")
	jobs["retention"] = "workqueue"
	w.call(office, "STREAM.CREATE.SALES", jobs)
	finished := w.send(linked.nc, "sales.linked.till", 20)
	w.wantStoredOnce(office, "SALES", finished)
	w.call(office, "STREAM.PURGE.SALES", map[string]any{})
	// A plain mirror, and the two directions of a slow link.
	createStream(t, hub, jetstream.StreamConfig{Name: "PRICES", Replicas: 3})
	createStream(t, local, jetstream.StreamConfig{Name: "PRICES", Mirror: &jetstream.StreamSource{Name: "PRICES", Domain: protocol.HubDomain}})
	w.limitWindows(office, linked.nc, "linked")
	exchange := func() (scans []string) {
		w.wantStoredOnce(linked.nc, "PRICES", w.send(office, "PRICES", 3))
		w.wantStoredOnce(linked.nc, "CATALOG", w.send(office, "CATALOG", 3))
		scans = w.send(linked.nc, "SCANS", 3)
		w.wantStoredOnce(office, "SCANS", scans)
		return scans
	}
	scans := exchange()

	command := w.backUp()
	scans = append(scans, exchange()...)
	must(t, hub.DeleteStream(t.Context(), "SCANS"))
	advice := regexp.MustCompile(`site linked won't resend .* nats request '(\S+)' '(.*?)'`).FindStringSubmatch(w.restore(office, command+" --dry-run"))
	if advice == nil {
		t.Fatal("the preview doesn't say how to get the site's newer messages")
	}
	_, err = linked.nc.Request(advice[1], []byte(advice[2]), patience)
	must(t, err)
	frozen.Freeze()
	said := w.restore(office, command, "COMMANDS", "SALES", "PRICES", "CATALOG")
	for _, want := range []string{"at site liar is at message 4611686018427387904, too far ahead", "about their streams: shop/frozen."} {
		if !strings.Contains(said, want) {
			t.Errorf("the restore doesn't say %q", want)
		}
	}

	w.wantStoredOnce(office, "SCANS", append(scans, exchange()...))
	w.wantStoredOnce(linked.nc, "COMMANDS", w.send(office, "commands.linked.till", 2))
	w.wantStoredOnce(office, "SALES", w.send(linked.nc, "sales.linked.till", 5))
	for stream, want := range map[string]string{"SALES": "5 up to 25", "PRICES": "6 up to 9"} {
		s, err := hub.Stream(t.Context(), stream)
		must(t, err)
		if state := s.CachedInfo().State; fmt.Sprint(state.Msgs, " up to ", state.LastSeq) != want {
			t.Errorf("%s has %+v; want %s", stream, state, want)
		}
	}
}
