package rooms

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// fleetGuide returns the first group of a pattern in the guide to fleets.
func fleetGuide(t *testing.T, pattern string) string {
	t.Helper()
	match := regexp.MustCompile(pattern).FindStringSubmatch(cluster.ReadRepositoryFile(t, "docs/access/fleets.md"))
	if match == nil {
		t.Fatalf("the guide has no %s", pattern)
	}
	return match[1]
}

// addHost adds a machine to room fleet that may read the given topics.
func (w *world) addHost(name string, subscribe ...string) *team.Person {
	p := w.AddUser(name)
	w.MustSetUp("host "+name, func(ctx context.Context) error {
		if _, err := w.Store.PatchUser(ctx, p.Key(), bus.UserPatch{Machine: new(true)}); err != nil {
			return err
		}
		_, err := w.Store.AdmitMember(ctx, "fleet", p.Key(), bus.MemberGrant{
			Role: bus.Writer, Topics: &bus.TopicPermissions{Subscribe: subscribe, Publish: []string{"status.{handle}.>"}},
		})
		return err
	})
	return p
}

// The agent and the request of the guide work as they are printed. The command expects exactly the machines that may read
// the topic, and no host can respond for another, twice, or to a topic that it may not read.
func TestFleetExample(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	w := newWorld(t, cluster.Options{})
	operator := w.AddUser("operator")
	w.AddRoom("fleet", operator, bus.RoomOptions{})
	agent := filepath.Join(t.TempDir(), "agent.sh")
	noError(t, os.WriteFile(agent, []byte(fleetGuide(t, "(?s)<!-- file: agent.sh -->\\s*```sh\n(.*?)```")), 0o600))
	reply := []string{"reply", "fleet", fleetGuide(t, `\$ unibusctl reply fleet '(.*?)' --exec 'sh agent.sh'`), "--exec", "sh " + agent}
	pingAll := fleetGuide(t, `\$ unibusctl request fleet (\S+ --all)`)

	hosts := map[string]*team.Person{"db-1": w.addHost("db-1", "cmd.db.>")}
	for _, name := range []string{"web-1", "web-2", "web-3", "web-4"} {
		hosts[name] = w.addHost(name, "cmd.all.>", "cmd.{handle}.>")
	}
	w.Must(w.Store.SuspendUser(t.Context(), hosts["web-4"].Key()))
	request := func(as *team.Person, line string, code int, stderr string, stdout ...string) {
		t.Helper()
		res := w.CLIEnvironment(w.onNode1(t, as), nil, append([]string{"request", "fleet"}, strings.Fields(line)...)...)
		lines := slices.Sorted(strings.Lines(res.Stdout))
		if res.Code != code || !strings.Contains(res.Stderr, stderr) || strings.Join(lines, "") != strings.Join(append(stdout, ""), "\n") {
			t.Errorf("%s: %+v, want exit code %d, %q and %q", line, res, code, stdout, stderr)
		}
	}
	request(operator, pingAll, 3, "3 of 3 machines did not respond",
		"web-1 did not respond", "web-2 did not respond", "web-3 did not respond")
	for _, name := range []string{"web-1", "web-2", "db-1"} {
		w.startOnNode1(t, hosts[name], reply...).waitForLine("responding to")
	}
	request(operator, pingAll+" --idle 5s", 3, "1 of 3 machines did not respond", "web-1: ok", "web-2: ok", "web-3 did not respond")
	request(operator, "cmd.web-2.ping --all", 0, "1 of 1 machine responded", "web-2: ok")
	request(operator, "cmd.db.reboot --all", 1, "1 of 1 machine reported a failure",
		"  exit status 1 (500)", "  unknown command", "db-1 failed:")
	request(operator, "cmd.web-3.ping --all --json", 3, "1 of 1", `{"expected":1,"responded":0,"failed":[],"missing":["web-3"]}`)
	request(operator, "other --all", 1, "no machine in room fleet may respond to topic other")
	request(operator, pingAll+" --count 2", 2, "--count")
	request(hosts["web-1"], "status.web-1.x --all", 1, "you are limited to some topics")

	// web-3 responds many times, in the name of web-4, and hands its reply subject to db-1, which may not read the topic.
	w.Must(w.Store.ResumeUser(t.Context(), hosts["web-4"].Key()))
	web3, db1 := w.ConnectNATS(t, 1, hosts["web-3"]), w.ConnectNATS(t, 1, hosts["db-1"])
	web3.SetErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}) // the server refuses some of these subjects
	_, err := web3.Subscribe(protocol.RequestTopicSubscribe("fleet", "cmd.all.>"), func(m *nats.Msg) {
		as := func(name string) string {
			subject, _ := protocol.ResponseSubject("fleet", hosts[name].Key(), m.Reply)
			return subject
		}
		forged := nats.Header{protocol.ResponderHeader: {hosts["web-4"].Key().NKey()}}
		_ = db1.Publish(as("db-1"), []byte("uninvited"))
		for _, subject := range []string{as("web-4"), m.Reply} {
			_ = web3.PublishMsg(&nats.Msg{Subject: subject, Header: forged, Data: []byte("forged")})
		}
		for i := range 1000 {
			_ = web3.PublishMsg(&nats.Msg{Subject: as("web-3"), Header: forged, Data: fmt.Append(nil, "response ", i)})
		}
	})
	noError(t, err)
	noError(t, web3.Flush())
	request(operator, pingAll+" --idle 5s", 3, "1 of 4 machines did not respond",
		"web-1: ok", "web-2: ok", "web-3: response 0", "web-4 did not respond")
}
