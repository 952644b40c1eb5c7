package upstream

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"unibus.internal/internal/natsd/sys"
	"unibus.internal/test/cluster"
)

// startHub starts one server with a leaf listener, and returns that listener's address. settings go into its block.
func startHub(t *testing.T, settings string) (hub *servers, address string) {
	t.Helper()
	address = cluster.Loopback(cluster.FreePort(t))
	return start(t, 1, fmt.Sprintf("leafnodes {\nlisten: %q\ncompression: off\n%s\n}\n", address, settings)), address
}

// logInAsLeaf returns the first line with which a leaf listener answers the login of a user.
func logInAsLeaf(t *testing.T, address, user string) string {
	t.Helper()
	conn, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close() }()
	_ = conn.SetDeadline(time.Now().Add(cluster.Patience))
	lines := bufio.NewReader(conn)
	_, greetingErr := lines.ReadString('\n')
	_, loginErr := fmt.Fprintf(conn, "CONNECT {\"name\":\"site\",\"user\":%q,\"pass\":%[1]q}\r\n", user)
	response, err := lines.ReadString('\n')
	if err := errors.Join(greetingErr, loginErr, err); err != nil {
		t.Fatal(err)
	}
	return strings.TrimSpace(response)
}

// An account with max_leafnodes: 0 admits no leaf node, and a listener with users of its own refuses the same login in other words.
// Without the limit, the cluster's keys could log in as leaf nodes. With other words, each node that has a leaf listener would
// leave service (services/membership/internal/accounts/leafguard/probe.go).
func TestRefusalsOfLeafNodes(t *testing.T) {
	t.Parallel()
	for settings, want := range map[string]string{
		"": "-ERR 'maximum account active connections exceeded'",
		"authorization { user: small, password: small, account: SMALL }": "-ERR 'Authorization Violation'",
	} {
		hub, address := startHub(t, settings)
		hub.stop(0)
		hub.configure(t, 0, strings.Replace(hub.configText(t, 0), "BUS { ", "BUS { limits: { max_leafnodes: 0 }, ", 1))
		hub.restart(0)
		hub.js(0) // the limit leaves the account's clients alone
		if got := logInAsLeaf(t, address, "bus"); got != want {
			t.Errorf("a listener with %q answers %s, want %s", settings, got, want)
		}
		if got := logInAsLeaf(t, address, "small"); strings.HasPrefix(got, "-ERR") {
			t.Errorf("a listener with %q answers %s for an account without the limit", settings, got)
		}
	}
}

// The list of an account's connections has its links, and a kick ends one. Otherwise a revoke would be confirmed while its site
// stays linked (internal/natsd/sys/leaf_links.go).
func TestLinksAreListedAndKicked(t *testing.T) {
	t.Parallel()
	hub, address := startHub(t, "")
	const listMapping = `SYS { mappings: { "sys.connz": "$SYS.REQ.SERVER.PING.CONNZ" }, ` // the subject at which unibus asks
	hub.reloadWith(t, 0, strings.Replace(hub.configText(t, 0), "SYS { ", listMapping, 1))
	system := hub.connect(t, 0, "sys")
	start(t, 1, fmt.Sprintf("server_name: site\nleafnodes { remotes: [ { url: %q, account: BUS } ] }\n", "nats://bus:bus@"+address))
	ctx, cancel := context.WithTimeout(t.Context(), 2*cluster.Patience)
	defer cancel()
	link := sys.LeafLink{Server: system.ConnectedServerId(), Node: system.ConnectedServerName(), Account: "BUS"}
	cluster.WaitFor(t, cluster.Patience, "the link in the server's list", func() error {
		for _, list := range sys.List(ctx, system, []string{link.Node}, "", time.Now).Whole {
			for _, c := range list.Rows {
				if c.IsLeaf {
					link.CID = c.CID
					return nil
				}
			}
		}
		return errors.New("there is none")
	})
	if link.IsGone(ctx, system) {
		t.Fatal("the list of the account lacks its link")
	}
	if got := link.Kick(ctx, system); got != sys.Closed {
		t.Fatalf("a kick answers %s", got)
	}
	cluster.WaitFor(t, cluster.Patience, "the end of the link", func() error {
		if !link.IsGone(ctx, system) {
			return errors.New("the list of the account still has it")
		}
		return nil
	})
}
