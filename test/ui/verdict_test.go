package ui

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"unibus.internal/test/browser"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// status, cluster check and the web UI agree about real faults, with three addresses and with that of n2 alone.
func TestOneVerdictOnHealth(t *testing.T) {
	tier.Long(t)
	u := newUISuite(t, cluster.Options{Networks: true, Accounts: []string{"shop"}})
	addresses := []string{u.APIURL(1) + "," + u.APIURL(2) + "," + u.APIURL(3), u.APIURL(2)}
	var pages []*browser.Page
	for _, urls := range addresses {
		pages = append(pages, browser.ServeUI(t, u.Cluster, u.alice.SeedFile(t), "--api-url", urls).Open(t, u.Browser, u.alice.Name))
	}
	const anyCode = -1
	expect := func(env map[string]string, code int, words string, args ...string) {
		t.Helper()
		cluster.WaitFor(t, 90*time.Second, fmt.Sprint(args, " to say ", words), func() error {
			r := u.CLIEnvironment(env, nil, args...)
			isWrongCode := code != anyCode && r.Code != code
			if isWrongCode || !strings.Contains(r.Stdout+r.Stderr, words) {
				return fmt.Errorf("with %v: exit %d, want %d: %s%s", env, r.Code, code, r.Stdout, r.Stderr)
			}
			return nil
		})
	}
	agree := func(statusCode, checkCode int, inCommands, inPage string) {
		t.Helper()
		for i, urls := range addresses {
			admin := map[string]string{"UNIBUS_API_URL": urls}
			expect(admin, checkCode, inCommands, "cluster", "check")
			expect(admin, statusCode, inCommands, "status")
			expect(map[string]string{"UNIBUS_API_URL": urls, "UNIBUS_IDENTITY": ""}, checkCode, "", "cluster", "check")
			pages[i].WaitForText(time.Minute, inPage)
		}
		t.Log(u.CLI("cluster", "check", "--api-url", u.APIURL(2)).Stdout)
	}
	agree(0, 0, "", "All 3 nodes are healthy.")

	u.RenderAccounts("shop", "chatter")
	u.ReloadServer(2)
	u.ReloadServer(3)
	const differs = "its configuration differs from the others: it lacks account chatter"
	agree(0, 1, differs, "n1: "+differs)
	if body := u.CLIEnvironment(map[string]string{"UNIBUS_IDENTITY": ""}, nil, "status", "--json").Stdout; strings.Contains(body, "chatter") {
		t.Errorf("/healthz names an account: %s", body)
	}
	team.MustSucceed(t, u.CLI("cluster", "wait"))
	team.MustSucceed(t, u.CLI("cluster", "gate"))

	promiseHugeDisk(t, u.Cluster)
	agree(0, 1, "that its disk has for them", "n1: the accounts may store")
	u.SetAccounts("shop", "chatter")
	agree(0, 0, "", "All 3 nodes are healthy.")

	expect(nil, 0, fmt.Sprintf(`"route_port": %d`, u.Ports[2].Route), "status", "--json")
	u.SetPath(2, 3, cluster.Path{IsCut: true})
	const cut = "n2 and n3 cannot reach each other"
	agree(anyCode, anyCode, cut, cut) // which nodes stay ready depends on where the leaders are
	u.SetPath(2, 3, cluster.Path{})
	agree(0, 0, "", "All 3 nodes are healthy.")

	u.Kill(3)
	agree(3, 1, "2 of 3 nodes are ready", "n3 is down. The cluster is still available.")
	// The manual's line for nightly reboots asks only about the other nodes.
	team.MustSucceed(t, u.CLI("cluster", "wait", "--api-url", u.APIURL(1)+","+u.APIURL(2)))
}

// promiseHugeDisk makes the server of n1 declare a petabyte for the account shop.
func promiseHugeDisk(t *testing.T, c *cluster.Cluster) {
	t.Helper()
	file := filepath.Join(c.Dir, "n1", "etc", "nats", "node.conf")
	conf, err := os.ReadFile(file)
	if err == nil {
		err = cluster.WriteFile(file, []byte(strings.Replace(string(conf), "shop:1024:", "shop:1073741824:", 1)), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	c.ReloadServer(1)
}
