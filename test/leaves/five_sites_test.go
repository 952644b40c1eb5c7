package leaves

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// chain is a cluster and its shops, with the streams of the manual.
type chain struct {
	world
	random *rand.Rand
	office *nats.Conn
	all    []*shop
}

// shop is a site, with the acknowledged messages that must arrive on the other side.
type shop struct {
	*remoteSite
	sales, commands []string
}

// Five sites exchange messages with the cluster. Outages, new sites and replaced disks lose and repeat nothing. Images, clones and
// restores can, and then a warning names that site and no other.
func TestFiveSites(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	c := &chain{world: start(t, cluster.Options{Long: true}), random: rand.New(rand.NewPCG(tier.Seed(t), 0))}
	c.office = c.client(1, "office", "shop")
	createStream(t, newJetStream(t, c.office), jetstream.StreamConfig{
		Name: "COMMANDS", Subjects: []string{"commands.>"}, Retention: jetstream.WorkQueuePolicy, Replicas: 3,
	})
	for range 3 {
		c.addShop()
	}
	c.wantDelivered(c.all...)
	c.expireEverything()
	c.sufferOutages()
	c.restoreStreams()
	c.misuseImages()
}

func (c *chain) shuffle() {
	c.random.Shuffle(len(c.all), func(i, j int) { c.all[i], c.all[j] = c.all[j], c.all[i] })
}

// addShop starts a site that has messages waiting in both directions before the cluster copies from it.
func (c *chain) addShop() {
	s := &shop{remoteSite: c.newRemoteSite(fmt.Sprint("store", len(c.all)+1))}
	c.all = append(c.all, s)
	c.command(s)
	c.createStreams(s)
	c.sell(s)
	config := c.recipe("sales.json", "")
	var sources []any
	for _, s := range c.all {
		sources = append(sources, c.recipe("sales.json", s.name)["sources"].([]any)...)
	}
	config["sources"] = sources
	c.call(c.office, map[bool]string{true: "STREAM.CREATE.SALES", false: "STREAM.UPDATE.SALES"}[len(c.all) == 1], config)
}

func (c *chain) createStreams(s *shop) {
	createStream(c.T, newJetStream(c.T, s.nc), jetstream.StreamConfig{Name: "SALES", Subjects: []string{"sales." + s.name + ".>"}})
	c.call(s.nc, "STREAM.CREATE.COMMANDS", c.recipe("commands.json", s.name))
}

func (c *chain) sell(s *shop) {
	s.sales = append(s.sales, c.send(s.nc, "sales."+s.name+".till", 5+c.random.IntN(10))...)
}

func (c *chain) command(s *shop) {
	s.commands = append(s.commands, c.send(c.office, "commands."+s.name+".till", 2+c.random.IntN(5))...)
}

func (c *chain) wantDelivered(list ...*shop) {
	c.T.Helper()
	for _, s := range list {
		c.wantStoredOnce(c.office, "SALES", s.sales)
		c.wantStoredOnce(s.nc, "COMMANDS", s.commands)
	}
	c.waitSlowly("the delivered commands to leave the queue", func() error {
		if counts, err := countStored(c.T.Context(), c.office, "COMMANDS"); err != nil || len(counts) > 0 {
			return fmt.Errorf("%d are left: %w", len(counts), err)
		}
		return nil
	})
}

// expireEverything makes the streams as old as those of a real installation, in which max_age has removed the first messages.
func (c *chain) expireEverything() {
	expire := func(nc *nats.Conn, stream string) { c.call(nc, "STREAM.PURGE."+stream, map[string]int{"keep": 1}) }
	expire(c.office, "SALES")
	for _, s := range c.all {
		expire(s.nc, "SALES")
		expire(s.nc, "COMMANDS")
		s.sales, s.commands = nil, nil
	}
}

func (c *chain) sufferOutages() {
	for range 2 {
		c.shuffle()
		cut, stopped, emptied := c.all[0], c.all[1], c.all[2]
		c.T.Logf("%s loses its link, %s its power, and %s its disk", cut.name, stopped.name, emptied.name)
		cut.line.isCut.Store(true)
		stopped.Stop()
		emptied.Stop()
		must(c.T, os.RemoveAll(filepath.Join(emptied.dir, "data")))
		emptied.commands = nil // they were on that disk
		c.sell(cut)
		for _, s := range c.all {
			c.command(s)
		}
		c.addShop()
		c.waitSlowly("status to show who is away", func() error {
			statuses := c.siteStatuses()
			for i, s := range c.all {
				status := statuses[s.name]
				if isAway := status.State == bus.SiteAway && status.BacklogToCluster == nil && !status.Since.IsZero(); isAway != (i < 3) {
					return fmt.Errorf("%+v", status)
				}
			}
			return nil
		})
		c.T.Log(c.atTerminal("status"))
		cut.line.isCut.Store(false)
		stopped.start()
		emptied.start()
		c.createStreams(emptied)
		for _, s := range c.all {
			c.sell(s)
		}
		c.wantDelivered(c.all...)
		must(c.T, c.checkProblems(nil))
	}
}

// One site gets commands after the backup. Another mirrors a stream, and is away during the restore.
func (c *chain) restoreStreams() {
	c.shuffle()
	late, away := c.all[0], c.all[1]
	c.T.Logf("%s gets commands after the backup, and %s misses the restore", late.name, away.name)
	createStream(c.T, newJetStream(c.T, c.office), jetstream.StreamConfig{Name: "NEWS", Replicas: 3})
	mirror := jetstream.StreamConfig{Name: "NEWS", Mirror: &jetstream.StreamSource{Name: "NEWS", Domain: protocol.HubDomain}}
	createStream(c.T, newJetStream(c.T, away.nc), mirror)
	news := c.send(c.office, "NEWS", 3)
	late.line.isCut.Store(true)
	c.waitForOutput("status", late.name+": away")
	pending := c.send(c.office, "commands."+late.name+".till", 4)
	command := c.backUp()
	late.line.isCut.Store(false)
	c.wantStoredOnce(late.nc, "COMMANDS", pending)
	c.wantStoredOnce(away.nc, "NEWS", c.send(c.office, "NEWS", 5))
	for _, s := range c.all {
		c.sell(s)
		c.command(s) // the restored queue will use these sequence numbers again
	}
	c.wantDelivered(c.all...)
	away.Stop()

	said := c.restore(c.office, command, "SALES", "COMMANDS", "NEWS")
	for i, s := range c.all {
		if isNamed := strings.Contains(said, s.name); isNamed != (i < 2) {
			c.T.Errorf("the restore names %s: %t", s.name, isNamed)
		}
	}
	for _, want := range []string{"at site " + late.name + " already has 4 of these", "about their streams: shop/" + away.name + "."} {
		if !strings.Contains(said, want) {
			c.T.Errorf("the restore doesn't say %q", want)
		}
	}
	away.start()
	news = append(news, c.send(c.office, "NEWS", 1)...)
	for _, s := range c.all {
		c.sell(s)
		c.command(s)
	}
	c.wantDelivered(c.all...)
	c.waitForProblems(map[string]bus.SiteProblem{away.name: bus.SiteStaleMirror})
	must(c.T, newJetStream(c.T, away.nc).DeleteStream(c.T.Context(), "NEWS"))
	createStream(c.T, newJetStream(c.T, away.nc), mirror)
	c.wantStoredOnce(away.nc, "NEWS", news)
	c.waitForProblems(nil)
}

func (c *chain) misuseImages() {
	c.shuffle()
	behind, overtaking, cloned := c.all[0], c.all[1], c.all[2]
	c.T.Logf("%s and %s are restored from images, and %s is cloned", behind.name, overtaking.name, cloned.name)
	images := map[*shop]string{behind: behind.takeImage(), overtaking: overtaking.takeImage(), cloned: cloned.takeImage()}
	for _, s := range []*shop{behind, overtaking} {
		s.sales = append(s.sales, c.send(s.nc, "sales."+s.name+".till", 20)...)
	}
	c.wantDelivered(c.all...)
	c.holdProblems(nil)

	for s, count := range map[*shop]int{behind: 5, overtaking: 30} {
		s.Stop()
		s.line.isCut.Store(true)
		s.dir = images[s]
		s.start()
		s.sales = c.send(s.nc, "sales."+s.name+".till", count)
		s.line.isCut.Store(false)
	}
	clone := &remoteSite{w: c.world, dir: images[cloned]}
	clone.start()
	want := map[string]bus.SiteProblem{behind.name: bus.SiteRewound, overtaking.name: bus.SiteRewound, cloned.name: bus.SiteCloned}
	c.waitForProblems(want)
	c.T.Log(c.atTerminal("status"))
	counts, err := countStored(c.T.Context(), c.office, "SALES")
	if err != nil || counts[behind.sales[0]] > 0 || counts[overtaking.sales[0]] > 0 {
		c.T.Fatalf("nats-server has skipped nothing, so the warning is outdated: %v", err)
	}

	clone.Stop()
	cli := team.NewNATSCLI(c.World)
	for _, s := range []*shop{behind, overtaking} {
		saved := filepath.Join(c.T.TempDir(), "saved")
		for _, args := range [][]string{{"backup", "stream", "SALES", saved}, {"stream", "rm", "SALES", "--force"}, {"backup", "restore", "stream", saved}} {
			cli.Must(append([]string{"--server", s.URL}, args...)...)
		}
	}
	for _, s := range c.all[3:] {
		c.sell(s)
	}
	c.wantStoredOnce(c.office, "SALES", behind.sales)
	c.waitForStored(c.office, "SALES", overtaking.sales)
	c.wantDelivered(c.all[3:]...)
	c.waitForProblems(nil)
}
