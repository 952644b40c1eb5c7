package monitoring

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/tier"
)

// siteAlerts are those that only TestSiteAlerts raises.
var siteAlerts = []string{"UnibusSiteAway", "UnibusSiteFlapping", "UnibusSiteAtRisk"}

// Each troubled site raises an alert with its name. A healthy site raises none, and neither does the stream that waits for a site.
func TestSiteAlerts(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	m := newMonitored(t, cluster.Options{Accounts: []string{"shop leaves=on"}, Long: true})
	program := m.startShopProgram(t, "office")
	server := filepath.Join(m.Bin, "nats-server")
	dirs := map[string]string{"clone": t.TempDir()}
	sites := map[string]*external.Site{}
	for _, name := range []string{"healthy", "ship", "shaky", "twin"} {
		dirs[name] = filepath.Join(t.TempDir(), name)
		m.MustRun(t, "token", "create", name, "--account", "shop", "--leaf", "--out", dirs[name])
		if name == "twin" {
			if err := os.CopyFS(dirs["clone"], os.DirFS(dirs[name])); err != nil {
				t.Fatal(err)
			}
		}
		sites[name] = external.StartSite(t, server, dirs[name])
		sites[name].WaitForLink()
	}
	p := m.prometheus(t, shortForDuration)
	sites["ship"].Stop()
	program.addStream(jetstream.StreamConfig{Name: "SALES", Sources: []*jetstream.StreamSource{{Name: "SALES", Domain: "ship"}}}, 0)
	external.StartSite(t, server, dirs["clone"])
	for range 4 {
		sites["shaky"].Stop()
		sites["shaky"] = external.StartSite(t, server, dirs["shaky"])
		sites["shaky"].WaitForLink()
	}
	p.waitForAlerts(t,
		`{alertname="UnibusSiteFlapping",site="shaky"}`,
		`{alertname="UnibusSiteAway",site="ship"}`,
		`{alertname="UnibusSiteAtRisk",site="twin",problem="cloned"}`,
	)
	for _, expr := range []string{
		`count(unibus_site_backlog_messages{site="healthy"} == 0) == 6`, `count(unibus_site_info{site="healthy",version=~"2.+"}) == 3`,
		`time() - unibus_site_since_timestamp_seconds{site="ship"} < 600`,
		`count(count_over_time(unibus_app_stream_condition{stream="SALES",condition="silent"}[1m]) > 10) == 3`,
	} {
		cluster.WaitFor(t, 3*time.Minute, expr, func() error {
			cluster.Wait(t.Context(), time.Second)
			return p.checkAnswers(expr)
		})
	}
	for _, unwanted := range []string{`ALERTS{site="healthy"}`, `ALERTS{stream="SALES"}`, `unibus_site_backlog_messages{site="ship"}`} {
		if n, err := p.query(unwanted); n > 0 || err != nil {
			t.Errorf("%d series for %s: %v", n, unwanted, err)
		}
	}
}
