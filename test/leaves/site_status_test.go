package leaves

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/tier"
)

// An older server links with the generated files, and is reported only if it copies streams. A site with three servers is no clone.
func TestOnlyRiskySitesAreReported(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	old := cluster.OldServer(t, "v2.14.10")
	w := start(t, cluster.Options{Long: true})
	office := w.client(1, "office", "shop")
	external.StartSite(t, old, w.siteDir("plain")).WaitForLink()
	config := jetstream.StreamConfig{Name: "SALES", Replicas: 3}
	var sent []string
	for name, s := range map[string]*external.Site{"old": external.StartSite(t, old, w.siteDir("old")), "store7": w.startSiteCluster(w.siteDir("store7"), 3)} {
		nc := s.Connect()
		createStream(t, newJetStream(t, nc), jetstream.StreamConfig{Name: "SALES", Subjects: []string{name}, Replicas: map[string]int{"store7": 3}[name]})
		config.Sources = append(config.Sources, &jetstream.StreamSource{Name: "SALES", Domain: name, OptStartSeq: 1})
		sent = append(sent, w.send(nc, name, 5)...)
	}
	createStream(t, newJetStream(t, office), config)
	w.wantStoredOnce(office, "SALES", sent)
	want := map[string]bus.SiteProblem{"old": bus.SiteOutdated}
	w.waitForProblems(want)
	w.holdProblems(want)
	if s := w.siteStatuses()["store7"]; s.Links != 3 || s.BacklogToCluster == nil || s.BacklogToSite == nil {
		t.Errorf("the site with three servers: %+v", s)
	}
	w.Want(0, "status", "Site old runs nats-server 2.14.10", "Site shop/plain: linked")
	if out := w.CLI("doctor").Stderr; !strings.Contains(out, "Site shop/old has a problem (outdated)") || strings.Contains(out, "shop/plain") {
		t.Errorf("doctor says: %s", out)
	}
	w.Want(0, "stream show shop/SALES", "SALES at site old", "SALES at site store7")

	w.Want(0, "user revoke old --yes")
	w.waitSlowly("the revoked site to leave the list", func() error {
		if s, isListed := w.siteStatuses()["old"]; isListed {
			return fmt.Errorf("%+v", s)
		}
		return nil
	})
}

// An admin who trusts other CAs too, as behind a load balancer, gives a site only the cluster's.
func TestSiteGetsTheClustersCA(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := start(t, cluster.Options{})
	own, err := os.ReadFile(w.CA())
	must(t, err)
	other, err := os.ReadFile(filepath.Join(w.PKI(), "cluster-ca.crt"))
	must(t, err)
	dir := w.siteDir("store7", "--ca", w.WriteFile(string(slices.Concat(other, own))))
	if given, err := os.ReadFile(filepath.Join(dir, "ca.crt")); err != nil || !bytes.Equal(given, own) {
		t.Errorf("the site trusts %s: %v", given, err)
	}
	external.StartSite(t, w.server(), dir).WaitForLink()
}
