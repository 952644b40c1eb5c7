package programs

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// These are the differential tests for programs that know only the address of a proxy, and have neither TLS nor a login.

// Programs come back after their proxy has stopped or crashed, and after its token was missing or refused.
func TestProxiedProgramsOutlastTheProxy(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	d := startProxied(t, cluster.Options{})
	for event, end := range map[string]func(){"a restart of the proxy": d.proxy.Stop, "a crash of the proxy": d.proxy.Kill} {
		end()
		d.bare.dropAllConnections()
		d.outlast(5 * time.Second)
		d.proxy.Start()
		d.compare(event)
	}
	forRooms := d.administer("token", "create", "--rooms")
	for event, text := range map[string]string{"an empty token file": "", "a refused token": forRooms} {
		d.must(os.WriteFile(d.tokenFile, []byte(text), 0o600))
		d.onBoth((*site).dropAllConnections)
		d.outlast(25 * time.Second) // two attempts of the slowest library
		d.must(os.WriteFile(d.tokenFile, []byte(d.token), 0o600))
		d.compare(event)
	}
}

func TestProxiedProgramsOutlastOneNode(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	startProxied(t, cluster.Options{}).failOneNode()
}

func TestProxiedProgramsOutlastTheQuorum(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	startProxied(t, cluster.Options{}).outlastQuorum()
}

func TestProxiedProgramsOutlastReloads(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	startProxied(t, cluster.Options{}).reloadWithoutQuorum()
}

func TestProxiedProgramsOutlastAllNodes(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	d := startProxied(t, cluster.Options{})
	d.cutPower()
	d.WaitHealthy(time.Minute)
	d.restore()
}

func TestProxiedProgramsOutlastSessions(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	startProxied(t, withShortSessions()).endSessions()
}

func TestProxiedProgramsStayConnected(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	startProxied(t, withoutMachineSessions()).stayConnected()
}

// proxied is a differential whose programs on unibus use one proxy. Those on the bare servers know all three.
type proxied struct {
	differential
	proxy     *team.Proxy
	tokenFile string
}

func startProxied(t *testing.T, o cluster.Options) proxied {
	t.Helper()
	libraries := installedLibraries(t)
	o.Long = true
	a := startAccountWith(t, o)
	d := proxied{
		account: a, unibus: a.site(), bare: a.startBareSite(),
		tokenFile: filepath.Join(t.TempDir(), "token"),
	}
	a.must(os.WriteFile(d.tokenFile, []byte(a.token), 0o600))
	d.proxy = team.StartTokenProxy(t, a.Cluster, accountName, d.tokenFile)
	for _, l := range libraries {
		d.unibus.echoes = append(d.unibus.echoes, &echo{name: l.name, program: l.with("NATS_URL=" + d.proxy.URL())})
		d.bare.add(l.name, l.with(a.passwordVariables()...))
	}
	d.onBoth((*site).startEchoes)
	return d
}

func (s *site) dropAllConnections() {
	for _, node := range s.Nodes() {
		s.dropConnections(node)
	}
}
