package cluster

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"time"
)

// Pacer is the script in unibus-pace.service, which limits the rate of new connections. It runs only after
// EnablePacing.
const Pacer Service = "pace"

// EnablePacing simulates unibus-pace.path on each node: whenever the auth service changes its request to limit new
// connections, it runs the firewall script from unibus-pace.service. It needs Options.Networks, and skips the test
// without nftables.
func (c *Cluster) EnablePacing() {
	c.t.Helper()
	if c.network == nil {
		c.t.Fatal("without Options.Networks, pacing would change this machine's firewall")
	}
	if _, err := exec.LookPath("/usr/sbin/nft"); err != nil {
		c.t.Skip("there is no nft (Debian: apt-get install nftables)")
	}

	// Extract the shell script from the unit file, undoing systemd's line continuations and escapes.
	unit := strings.NewReplacer("\\\n", " ", "$$", "$", "%%", "%").Replace(
		ReadRepositoryFile(c.t, "deploy/systemd/unibus-pace.service"))
	_, script, _ := strings.Cut(unit, "ExecStart=/bin/sh -c '")
	script, _, _ = strings.Cut(script, "'\n")

	var loops sync.WaitGroup
	c.t.Cleanup(loops.Wait)
	for _, i := range c.Nodes() {
		authService, err := c.Command(i, Authcallout)
		if err != nil {
			c.t.Fatal(err)
		}
		cmd := Command{Path: "/bin/sh", Args: []string{"-c", `cd "$UNIBUS_STATE_DIR"; ` + script}, Env: authService.Env, Log: c.LogFile(i, Pacer)}
		loops.Go(func() { c.runPacerOnRequest(c.t.Context(), i, cmd) })
	}
}

// runPacerOnRequest polls the file in which node i's auth service requests pacing, until ctx is canceled. Whenever the
// file changes, it starts cmd, the pacing script, unless that is still running.
func (c *Cluster) runPacerOnRequest(ctx context.Context, i int, cmd Command) {
	for previous := ""; ctx.Err() == nil; Wait(ctx, 100*time.Millisecond) {
		request, _ := os.ReadFile(filepath.Join(c.NodeDir(i), "pace")) // the file usually doesn't exist
		if string(request) != previous && !c.Alive(i, Pacer) {
			if err := c.launch(procKey{i, Pacer}, cmd); err != nil {
				c.t.Error(err)
			}
		}
		previous = string(request)
	}
}

// IsPacing reports whether the kernel of node i has the pacing rule. It needs Options.Networks.
func (c *Cluster) IsPacing(i int) bool {
	return runIP("netns", "exec", c.network.namespaceName(i), "/usr/sbin/nft", "list", "chain", "inet", "unibus_pace", "input") == nil
}

// Metrics returns the metrics page of a service of node i, even if the node has its own network.
func (l *Layout) Metrics(ctx context.Context, i int, s Service) (string, error) {
	_, body, err := httpGet(ctx, l.probeClient(i), l.AdminURL(i, s)+"/metrics")
	return string(body), err
}

// AddClientAddress gives the test process a second IP address and returns it. A client that binds to it looks to the
// nodes as if it ran on another host. It needs Options.Networks.
func (c *Cluster) AddClientAddress() string {
	c.t.Helper()
	address := c.network.prefix + "253"
	if err := runIP("addr", "replace", address+"/24", "dev", c.network.bridge()); err != nil {
		c.t.Fatal(err)
	}
	return address
}
