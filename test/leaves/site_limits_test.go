package leaves

import (
	"errors"
	"fmt"
	"net/url"
	"os/exec"
	"strconv"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/tier"
)

// The manual's two limits between sites are real, and its workarounds work. If this test fails, update the manual.
func TestLimitsBetweenSites(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	publish := external.Find(t, "mosquitto_pub", "mosquitto-clients")
	subscribe := external.Find(t, "mosquitto_sub", "mosquitto-clients")
	w := start(t, cluster.Options{})
	var ports []string
	var streams []jetstream.JetStream
	for _, name := range []string{"one", "two"} {
		dir := w.siteDir(name, "--mqtt")
		ports = append(ports, strconv.Itoa(cluster.ReservePorts(t)))
		external.EditSiteFile(t, dir, "site.conf", ":1883", ":"+ports[len(ports)-1])
		site := external.StartSite(t, w.server(), dir)
		site.WaitForLink()
		streams = append(streams, newJetStream(t, site.Connect()))
	}

	device := func(port, qos string) []string {
		return []string{"-h", "127.0.0.1", "-p", port, "-q", qos, "-t", "news"}
	}
	sendUntilShown := func(port, text, log string) {
		cluster.WaitFor(t, patience, "the message "+text, func() error {
			err := exec.CommandContext(t.Context(), publish, append(device(port, "1"), "-m", text)...).Run()
			if !strings.Contains(cluster.Tail(log, 1000), text) {
				return errors.Join(err, errors.New("it hasn't arrived"))
			}
			return nil
		})
	}
	atQoS0, atQoS1 := external.Start(t, subscribe, device(ports[1], "0")...), external.Start(t, subscribe, device(ports[1], "1")...)
	sendUntilShown(ports[1], "first", atQoS1)
	sendUntilShown(ports[0], "remote", atQoS0)
	sendUntilShown(ports[1], "last", atQoS1)
	if strings.Contains(cluster.Tail(atQoS1, 1000), "remote") {
		t.Error("a subscriber at QoS 1 gets the messages of another site")
	}

	for _, buckets := range [][]string{{"scans", "scans"}, {"scans-one", "scans-two"}} {
		var stores []jetstream.ObjectStore
		for i, js := range streams {
			store, err := js.CreateObjectStore(t.Context(), jetstream.ObjectStoreConfig{Bucket: buckets[i]})
			must(t, err)
			stores = append(stores, store)
		}
		_, err := stores[1].PutString(t.Context(), "today", "own")
		must(t, err)
		check := func() error {
			_, _ = stores[0].PutString(t.Context(), "today", "foreign") // the other site's object shows what has happened
			if text, err := stores[1].GetString(t.Context(), "today"); (text == "own") == (buckets[0] == buckets[1]) {
				return fmt.Errorf("the other site's object is %q: %w", text, err)
			}
			return nil
		}
		cluster.WaitFor(t, patience, "the object in "+buckets[1], check)
	}
}

// A site links through an HTTP proxy, as the manual says. Most other tests of sites use a TCP relay.
func TestSiteLinksThroughAProxy(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := start(t, cluster.Options{})
	var fronts []external.Front
	for _, node := range w.Nodes() {
		fronts = append(fronts, external.Front{Host: w.Host(node), Port: cluster.LeafPort(node, w.Ports[0].NATS)})
	}
	proxy, err := url.Parse(external.ForwardProxy(t, "127.0.0.1", fronts...))
	must(t, err)
	password, _ := proxy.User.Password()
	dir := w.siteDir("store7")
	external.EditSiteFile(t, dir, "link.conf", "# account: APP",
		fmt.Sprintf(`proxy { url: "http://%s", username: %q, password: %q }`, proxy.Host, proxy.User.Username(), password))
	external.StartSite(t, w.server(), dir).WaitForLink()
}
