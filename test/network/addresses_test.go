package network

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// Users who have joined earlier still reach the cluster after two nodes have moved and the third has died: one who has
// run a command meanwhile, and one whose subscriber has only been waiting.
func TestMovedNodes(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	w := newWorld(t, cluster.Options{Long: true})
	hasAllAddresses := func(m machine, name string) error {
		if p := m.profile(name); strings.Join(p.APIURLs, ",") != w.URLs(w.APIURL) || strings.Join(p.NATSURLs, ",") != w.URLs(w.NATSURL) {
			return fmt.Errorf("%s has %v and %v", name, p.APIURLs, p.NATSURLs)
		}
		return nil
	}
	machines := map[string]machine{}
	for _, name := range []string{"busy", "idle"} {
		token, pin := w.invite(name)
		machines[name] = w.newMachine()
		machines[name].must("join", w.APIURL(1), token, "--ca-pin", pin) // one address, and NATS on a port that join cannot guess
		if err := hasAllAddresses(machines[name], name); err != nil {
			t.Fatalf("join has not learned the addresses: %v", err)
		}
	}
	busy, subscriber := machines["busy"], machines["idle"].start("room", "sub", "chat")
	send := func(text string) { busy.must("room", "pub", "chat", text) }
	waitForDelivery(t, subscriber, "text-before", send)
	for _, i := range []int{3, 2} {
		w.Kill(i)
		w.Ports[i-1].NATS, w.Ports[i-1].API = cluster.FreePort(t), cluster.FreePort(t)
		if err := w.Prepare(t.Context()); err != nil {
			t.Fatal(err)
		}
		w.StartNode(i)
		w.WaitHealthy(patience)
	}
	cluster.WaitFor(t, patience, "the profiles to follow", func() error {
		busy.must("whoami")
		if err := hasAllAddresses(busy, "busy"); err != nil {
			return err
		}
		return hasAllAddresses(machines["idle"], "idle")
	})
	w.Kill(1)
	w.WaitHealthy(patience, 2, 3)
	waitForDelivery(t, subscriber, "text-after", send)
}

// profile save takes the install guide's addresses, also the one for IPv6, and refuses the IPv6
// address without brackets.
func TestInstallGuideWithIPv6(t *testing.T) {
	t.Parallel()
	home := t.TempDir()
	m := machine{
		t: t, program: "sh", home: home, command: exec.CommandContext, env: []string{"PATH=" + os.Getenv("PATH"), "HOME=" + home},
	}
	guide := cluster.ReadRepositoryFile(t, "docs/operate/install-by-hand.md")
	line := regexp.MustCompile(`(?m)^api=.*`).FindString(guide)
	ipv6 := regexp.MustCompile(`https://\[[\w:]+\]:8470`).FindString(guide)
	if line == "" || ipv6 == "" {
		t.Fatalf("the guide has the line %q, and the IPv6 address %q", line, ipv6)
	}
	urls := m.must("-c", line+"\nprintf %s $api") + "," + ipv6
	m.program = filepath.Join(cluster.Binaries(t), "unibusctl")
	m.must("profile", "save", "good", "--api-url", urls, "--ca", "system")
	m.mustFail("needs brackets", "profile", "save", "bad", "--api-url", "https://2001:db8::2:8470", "--ca", "system")
}
