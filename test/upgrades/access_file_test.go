package upgrades

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/record"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// While any node is of a release that can't replace a membership, apply either matches the file without that, or
// changes nothing. What it writes after the upgrade still works on a node that is rolled back.
func TestApplyWithOlderNodes(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	old, now := cluster.Released(t, cluster.Release12), cluster.Binaries(t)
	w := team.GrantWorld{World: team.Start(t, cluster.Options{Bin: old, Long: true}), T: t}
	w.WriteAdminSeed(w.Admin)

	// From here on, the commands are those of this commit, and so is every node that restarts.
	useRelease := func(bin string) {
		w.Bin = bin
		team.NoError(t, w.Prepare(t.Context()))
	}
	useRelease(now)

	w.AddRoom("ops", w.Admin, bus.RoomOptions{})
	people := map[string]*team.Person{}
	for _, name := range []string{"ann", "bob", "cat", "dan"} {
		people[name] = w.AddUser(name)
		w.Join("ops", people[name], bus.Writer)
	}
	w.Want(0, "room add ops bob --role owner --expires 1d --yes")

	tomorrow := time.Now().Add(24 * time.Hour).UTC().Format(time.RFC3339)
	writeFile := func(members string) string {
		return w.WriteFile("version: 3\nusers: {admin: {role: admin}, ann: {}, bob: {}, cat: {}, dan: {}}\n" +
			"rooms: {ops: {members: {admin: owner, " + strings.ReplaceAll(members, "TOMORROW", tomorrow) + "}}}")
	}
	wantRoles := func(want string) {
		t.Helper()
		var got []string
		for _, name := range []string{"ann", "bob", "cat", "dan"} {
			if m, _, _ := w.CurrentView().State().Membership("ops", people[name].Key()); m.Status == bus.Present {
				got = append(got, fmt.Sprintf("%s %s/%s", name, m.Role, m.PermanentRole()))
			}
		}
		if strings.Join(got, ", ") != want {
			t.Fatalf("the current and permanent roles are %q, want %q", got, want)
		}
	}

	// Until a node can preview the plan, apply can't make its safety checks, and so changes nothing.
	file := writeFile("ann: writer until 2020-01-01, bob: writer, cat: writer until TOMORROW then reader, dan: writer")
	w.Want(1, "apply "+file+" --prune=1 --yes", "upgrade at least one node")
	wantRoles("ann writer/writer, bob owner/writer, cat writer/writer, dan writer/writer")
	restartNodes(w.World, new(atomic.Int64), 1)
	waitForUpgradeReports(w, 1)

	// A past date, a promotion and a lower later role need no other new request.
	w.Want(0, "apply "+file+" --prune=1 --yes")
	w.Want(0, "apply "+file+" --prune=1 --check")
	wantRoles("bob writer/writer, cat writer/reader, dan writer/writer")

	// Ending dan's permanent role does. Bob's removal would come first, and must not happen either.
	file = writeFile("cat: writer until TOMORROW then reader, dan: writer until TOMORROW")
	for _, node := range w.Nodes()[1:] {
		var result struct {
			Applied bool
			Blocked string
		}
		team.NoError(t, json.Unmarshal([]byte(w.Want(1, "apply "+file+" --prune=1 --yes --json")), &result))
		if result.Applied || !strings.Contains(result.Blocked, "n3") {
			t.Fatalf("before n%d is upgraded, the file is not blocked by n3: %+v", node, result)
		}
		wantRoles("bob writer/writer, cat writer/reader, dan writer/writer")
		restartNodes(w.World, new(atomic.Int64), node)
		waitForUpgradeReports(w, node)
	}

	w.WaitForLogin(people["dan"], 1)
	dan := w.ConnectRaw(1, people["dan"])
	w.Want(0, "apply "+file+" --prune=1 --yes")
	wantRoles("cat writer/reader, dan writer/")
	team.WantOpen(t, dan)

	// The release's services and commands read the result.
	useRelease(old)
	restartNodes(w.World, new(atomic.Int64), 1)
	team.NoError(t, w.ConnectRaw(1, people["dan"]).Pub(protocol.RoomSubject("ops", people["dan"].Key(), "news"), "", ""))
	w.Want(0, "apply "+file+" --prune=1 --check")
}

// waitForUpgradeReports waits until the first upgraded nodes have heard from all nodes, and know that exactly those can
// replace a membership.
func waitForUpgradeReports(w team.GrantWorld, upgraded int) {
	w.T.Helper()
	for i := 1; i <= upgraded; i++ {
		cluster.WaitReady(w.T, time.Minute, "all reports on "+w.Node(i), func() error {
			var status bus.Cluster
			w.API(i, w.Admin).Want(w.T, http.StatusOK, "GET", "/v1/cluster", nil).Decode(w.T, &status)

			responding, withFeature := 0, 0
			for _, n := range status.Nodes {
				if n.Status != bus.NodeUnresponsive {
					responding++
				}
				if slices.Contains(n.Features, protocol.ReplaceMemberFeature) {
					withFeature++
				}
			}
			if responding != len(w.Nodes()) || withFeature != upgraded {
				return fmt.Errorf("%d nodes respond, and %d are upgraded", responding, withFeature)
			}
			return nil
		})
	}
}

// A node of the previous release can't add a user with their settings in one request, and must not drop them.
func TestUserSetupWithOlderNodes(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := team.Start(t, cluster.Options{Bin: cluster.Released(t, cluster.Release12b), Accounts: []string{"shop"}, Long: true})
	api, reader := w.SDK(t, w.Admin), w.SDK(t, w.Admin) // in a batch, that release would mask the permissions
	api.EnableBatching()

	// Concurrent requests share a batch, as those of apply do.
	var adding sync.WaitGroup
	for _, name := range []bus.Handle{"web", "mailer"} {
		key := team.NewPerson(t, string(name)).Key()
		adding.Go(func() {
			grant := bus.InitialGrant{Account: "shop", Change: record.GrantExactly(bus.ReadOnlyRights())}
			_, addErr := api.AddUserWith(t.Context(), key, name, bus.Member, bus.UserSetup{Machine: true, DisableKey: true, Grants: []bus.InitialGrant{grant}})
			u, err := reader.User(t.Context(), string(name))
			if addErr != nil || err != nil || !u.Machine || !u.KeyDisabled || len(u.Grants) != 1 || !u.Grants[0].IsReadOnly() {
				t.Errorf("%s is %+v: %v, %v", name, u, addErr, err)
			}
		})
	}
	adding.Wait()
}
