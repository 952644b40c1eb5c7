package accounts

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// farSite is a cluster whose nodes are apart from each other, and from their operator.
type farSite struct {
	*team.World
	env            map[string]string
	writeInventory func()
}

func startFarSite(t *testing.T, betweenNodes time.Duration) farSite {
	t.Helper()
	s := farSite{World: team.Start(t, cluster.Options{Networks: true, Long: true, Accounts: []string{"shop"}})}
	s.env, s.writeInventory = sshNodes(t, s.World)
	s.env["UNIBUS_SYS_SEED"] = s.Seed("sys")
	s.writeInventory()
	s.WriteAdminSeed(s.Admin)
	s.AddRoom("chat", s.Admin, bus.RoomOptions{})
	for _, i := range s.Nodes() {
		s.SetPathsFrom(i, cluster.Path{RoundTrip: betweenNodes})
	}
	return s
}

func (s farSite) moveAway(roundTrip time.Duration) {
	s.SetPathsFrom(cluster.Outside, cluster.Path{RoundTrip: roundTrip})
}

// want runs a command once, and returns its output.
func (s farSite) want(t *testing.T, code int, line string, words ...string) string {
	t.Helper()
	began := time.Now()
	r := s.In(t).CLIEnvironment(s.env, nil, strings.Fields(line)...)
	t.Logf("%s: %.1f s", line, time.Since(began).Seconds())
	if !hasOutput(r, code, words) {
		t.Errorf("%s: exit %d, want %d and %q:\n%s%s", line, r.Code, code, words, r.Stdout, r.Stderr)
	}
	return r.Stdout + r.Stderr
}

// From 300 ms away, the everyday commands, doctor and a rollout work with their defaults.
func TestCommandsFromFarAway(t *testing.T) {
	tier.Long(t, tier.Timed) // the distance leaves a second of the default limits, which other tests' load would use up
	t.Parallel()
	for _, betweenNodes := range []time.Duration{30 * time.Millisecond, 200 * time.Millisecond} {
		t.Run(fmt.Sprint(betweenNodes, " between the nodes"), func(t *testing.T) {
			t.Parallel()
			s := startFarSite(t, betweenNodes)
			s.moveAway(300 * time.Millisecond)
			t.Run("everyday", s.runEverydayCommands)
			t.Run("doctor", func(t *testing.T) { s.want(t, 0, "doctor", "DOCTOR OK", "websocket") })
			t.Run("rollout", func(t *testing.T) {
				s.In(t).RenderAccounts("shop", "billing")
				s.writeInventory()
				s.want(t, 0, "cluster rollout reload --yes", "n1: done", "n2: done", "n3: done")
				s.want(t, 0, "account list", "billing")
			})
		})
	}
}

func (s farSite) runEverydayCommands(t *testing.T) {
	for _, line := range []string{
		"status", "cluster check", "cluster wait", "--direct cluster check", "whoami",
		"user add --handle bob --sign-pub " + team.NewPerson(t, "bob").Key().NKey(), "invite create carol", "account grant shop bob",
		"room create log --durable", "room add log bob", "room list", "stream list", "conn list", "audit list",
		"pub chat hello", "pub log hello", "--direct user suspend bob --yes", "user revoke bob --yes",
	} {
		if out := s.want(t, 0, line); strings.Contains(out, "WARNING") {
			t.Errorf("%s warns:\n%s", line, out)
		}
	}
	s.want(t, 0, "history log", "hello")
	s.want(t, 0, "sub log --from start", "hello")
}

// A time limit that has run out is reported as that, and --timeout extends it. A distant program still gets new rights.
func TestTimeLimitsOnASlowLink(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := startFarSite(t, 0)
	s.want(t, 0, "doctor")
	conn := s.Connect(t, s.Admin, nil)

	s.moveAway(400 * time.Millisecond)
	for _, limit := range []string{"1s", "4s", "7s"} {
		if out := s.want(t, 3, "doctor --timeout "+limit, "has run out", "a longer --timeout"); strings.Contains(out, "FAIL") {
			t.Errorf("after %s, doctor blames the cluster:\n%s", limit, out)
		}
	}
	s.want(t, 3, "cluster gate --timeout 2s", "the time limit ran out", "a longer --timeout")
	s.want(t, 0, "room create new")
	ctx, cancel := context.WithTimeout(t.Context(), cluster.Patience)
	defer cancel()
	noError(t, conn.Publish(ctx, "new", "text", []byte("hello")))

	s.moveAway(800 * time.Millisecond)
	for _, line := range []string{"pub chat hello", "--direct user list"} {
		if out := s.want(t, 3, line, "a longer --timeout"); strings.Contains(out, "quorum") {
			t.Errorf("%s blames the cluster:\n%s", line, out)
		}
	}
	for _, line := range []string{"pub chat hello", "--direct user list", "cluster check", "doctor"} {
		s.want(t, 0, line+" --timeout 1m")
	}
}
