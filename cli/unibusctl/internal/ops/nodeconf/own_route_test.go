package nodeconf

import (
	"path/filepath"
	"strings"
	"testing"

	"unibus.internal/internal/natsd/stream"
)

// A node gets a route to itself once anything shows that its cluster has formed, unless its files must suit rc.8.
func TestOwnRouteIsRenderedOnceTheClusterHasFormed(t *testing.T) {
	render := func(c nodeConfig) map[string][]byte {
		return map[string][]byte{NodeConf: renderTemplate(NodeConf, c), SecretsConf: renderTemplate(SecretsConf, c)}
	}
	withRoute := render(nodeConfig{OwnRoute: "10.0.0.1:6250"})
	if !strings.Contains(string(withRoute[SecretsConf]), `@10.0.0.1:6250"`) {
		t.Errorf("the route is missing:\n%s", withRoute[SecretsConf])
	}

	for name, c := range map[string]struct {
		level      stream.Level
		installed  map[string][]byte
		isRecorded bool
		want       bool
	}{
		"a new cluster":                  {},
		"a new cluster, rendered before": {installed: render(nodeConfig{})},
		"a node has data":                {level: stream.Level13, want: true},
		"the node has lost its disk":     {installed: withRoute, want: true},
		"a new host, and no node to ask": {isRecorded: true, want: true},
		"an unfinished upgrade":          {level: stream.Level12, installed: withRoute, isRecorded: true},
		"files for rc.8":                 {installed: render(nodeConfig{ShowsLists: true, AccountsList: "shop:1:1:1:1:1"}), isRecorded: true},
	} {
		inventoryPath := filepath.Join(t.TempDir(), "nodes.env")
		if c.isRecorded {
			if err := RecordFormed(inventoryPath); err != nil {
				t.Fatal(err)
			}
		}
		if got := NeedsOwnRoute(c.level, inventoryPath, c.installed); got != c.want {
			t.Errorf("%s: the node gets a route to itself: %t", name, got)
		}
	}
}

func TestOwnRouteStaysOnTheHost(t *testing.T) {
	for listen, want := range map[string]string{"0.0.0.0:6250": "127.0.0.1:6250", "[::]:6250": "[::1]:6250", "10.0.0.1:6251": "10.0.0.1:6251"} {
		if got := ownRouteAddress(listen); got != want {
			t.Errorf("a server that listens on %s connects to %s, want %s", listen, got, want)
		}
	}
}
