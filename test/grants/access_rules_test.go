package grants

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/record"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// Whatever happens between two runs of apply, it changes only what the file names, and widens access only for those whom the
// file identifies. TestAccessModel in internal/control/change checks these two rules for single commands.
func TestApplyObeysAccessRules(t *testing.T) {
	tier.Long(t)
	w := newFleetWorld(t, cluster.Options{Long: true})
	invite, _ := w.createInvite(t, "web-", 1, "--subscribe", "cmd.{handle}.>", "--reclaim-after", "10s")
	seed := tier.Seed(t)
	r := &applyRun{
		fleetWorld: w, t: t, token: invite.Token, entries: map[seatName]string{}, limits: map[seatName]string{{"fleet", hostName}: "cmd.{handle}.>"},
		keys:   map[string]bus.UserKey{hostName: w.enrol(t, invite, hostName).Key(), "bob": w.AddUser("bob").Key()},
		random: rand.New(rand.NewPCG(seed, 0)),
		counts: map[string]int{},
	}
	steps := []func(seatName){r.editEntry, r.editEntry, r.limit, r.leave, r.leave, r.replaceKey, r.editHostKey, r.apply, r.apply, r.apply}
	for range 300 {
		steps[r.random.IntN(len(steps))](allSeats[r.random.IntN(len(allSeats))])
	}
	t.Logf("%v", r.counts)
	for _, event := range []string{"a limited member returns", "limits are lifted", "the host gains", "the host's key is demanded"} {
		if r.counts[event] == 0 && seed == tier.DefaultSeed {
			t.Errorf("it never happened that %s", event)
		}
	}
}

const hostName = "web-1"

// refusedForHost matches the errors about a file that has no key of the host, or an earlier one.
var refusedForHost = regexp.MustCompile(`nothing was changed: \S+:\d+: (the key of )?` + hostName + " ")

type seatName struct {
	room bus.RoomID
	user string
}

var allSeats = []seatName{{"fleet", hostName}, {"secrets", hostName}, {"fleet", "bob"}, {"secrets", "bob"}}

// applyRun is an access file, and a cluster in which other things happen too.
type applyRun struct {
	fleetWorld
	t      *testing.T
	random *rand.Rand
	token  string
	keys   map[string]bus.UserKey
	counts map[string]int

	entries map[seatName]string // of the file
	hostKey bus.UserKey         // in the file; zero if it does not list the host under users
	limits  map[seatName]string // the pattern that somebody has last named; "" for all topics
}

func (r *applyRun) editEntry(s seatName) {
	choices := []string{"", "reader", "writer", "writer", "writer, all topics", "reader, subscribe file.>"}
	r.entries[s] = choices[r.random.IntN(len(choices))]
}

func (r *applyRun) editHostKey(seatName) {
	r.hostKey = []bus.UserKey{{}, r.keys[hostName]}[r.random.IntN(2)]
}

func (r *applyRun) membership(s seatName) record.Membership {
	m, _, _ := r.CurrentView().State().Membership(s.room, r.keys[s.user])
	if m.Status != bus.Present {
		return record.Membership{}
	}
	return m
}

func (r *applyRun) limit(s seatName) {
	m := r.membership(s)
	if m.Role == "" {
		return
	}
	r.limits[s] = "owner.>"
	grant := bus.MemberGrant{Role: m.Role, Topics: &bus.TopicPermissions{Subscribe: []string{r.limits[s]}}}
	r.RetryChange(fmt.Sprint("limit ", s), func(ctx context.Context) (change.Result, error) {
		return r.Store.AdmitMember(ctx, s.room, m.User, grant)
	})
}

func (r *applyRun) leave(s seatName) {
	if m := r.membership(s); m.Role != "" {
		r.RetryChange(fmt.Sprint("remove ", s), func(ctx context.Context) (change.Result, error) {
			return r.Store.RemoveMember(ctx, s.room, m.User)
		})
	}
}

// replaceKey rotates the key of a person. For the host, somebody with the invite's token reclaims its handle.
func (r *applyRun) replaceKey(s seatName) {
	next := record.RandomPublicKey()
	isAbsent := func(context.Context, bus.UserKey, time.Duration) (bool, error) { return true, nil } // it never connects
	r.CurrentView()
	r.RetryChange("replace the key of "+s.user, func(ctx context.Context) (change.Result, error) {
		if s.user != hostName {
			return r.Store.RotateUser(ctx, r.keys[s.user], next)
		}
		p, err := r.Store.PlanEnrollment(ctx, r.token, next, hostName, isAbsent)
		if err != nil {
			return change.Result{}, err
		}
		return r.Store.Enroll(ctx, p)
	})
	r.keys[s.user] = next
	// The reclaim has narrowed the host's topics to what the invite gives.
	if m := r.membership(seatName{"fleet", hostName}); s.user == hostName && m.Role != "" {
		r.limits[seatName{"fleet", hostName}] = subscribePattern(m)
	}
}

// subscribePattern returns the pattern of a membership of this test, or "" for all topics.
func subscribePattern(m record.Membership) string {
	if m.Topics == nil {
		return ""
	}
	return cmp.Or(strings.Join(m.Topics.Subscribe, " "), "no topics")
}

func (r *applyRun) fileText() string {
	text := "version: 2\n"
	if r.hostKey != (bus.UserKey{}) {
		text += fmt.Sprintf("users:\n  %s: {key: %s, machine: true}\n", hostName, r.hostKey.NKey())
	}
	text += "rooms:\n"
	for _, id := range []bus.RoomID{"fleet", "secrets"} {
		text += fmt.Sprintf("  %s:\n    members:\n      %s: owner\n", id, r.Admin.Name)
		for _, s := range allSeats {
			if s.room == id && r.entries[s] != "" {
				text += fmt.Sprintf("      %s: %s\n", s.user, r.entries[s])
			}
		}
	}
	return text
}

func (r *applyRun) apply(seatName) {
	file, text := filepath.Join(r.t.TempDir(), "access.yaml"), r.fileText()
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		r.t.Fatal(err)
	}
	before := map[seatName]record.Membership{}
	for _, s := range allSeats {
		before[s] = r.membership(s)
	}
	out := team.RetryCommand(func() cluster.Result { return r.CLI("apply", file, "--yes") })
	fail := func(format string, args ...any) {
		r.t.Errorf("%s\n%s\n%s%s", fmt.Sprintf(format, args...), text, out.Stdout, out.Stderr)
	}
	knowsHost := r.hostKey == r.keys[hostName]
	switch {
	case out.Code == 0:
	case knowsHost, !refusedForHost.MatchString(out.Stderr):
		fail("apply ends with %d", out.Code)
	case strings.Contains(out.Stderr, "has no key to verify the user"):
		r.counts["the host's key is demanded"]++
	}
	for _, s := range allSeats {
		was, is := before[s], r.membership(s)
		wantRole := was.Role
		if role, topics, _ := strings.Cut(r.entries[s], ", "); out.Code == 0 && role != "" {
			wantRole = bus.RoomRole(role)
			r.noteTopics(s, was, topics)
		}
		if is.Role != wantRole {
			fail("%v has the role %q, want %q", s, is.Role, wantRole)
		}
		if got := subscribePattern(is); is.Role != "" && got != r.limits[s] {
			fail("%v has the topics %q, and those that were last named are %q", s, got, r.limits[s])
			r.limits[s] = got
		}
		gains := is.Role.Rank() > was.Role.Rank() || !was.Topics.Includes(is.Topics)
		if gains && s.user == hostName {
			r.counts["the host gains"]++
			if !knowsHost {
				fail("%v has gained access, and the file does not have its key", s)
			}
		}
	}
}

// noteTopics records what an applied entry says about a membership's topics. was is the membership before
// the entry was applied.
func (r *applyRun) noteTopics(s seatName, was record.Membership, topics string) {
	switch isLimited := r.limits[s] != ""; {
	case topics == "all topics" && isLimited:
		r.counts["limits are lifted"]++
		r.limits[s] = ""
	case topics == "" && isLimited && was.Role == "":
		r.counts["a limited member returns"]++
	case strings.HasPrefix(topics, "subscribe "):
		r.limits[s] = strings.TrimPrefix(topics, "subscribe ")
	}
}

// room add changes only what its flags name, and warns if a membership thereby loses its end.
func TestRoomAddChangesOnlyWhatItNames(t *testing.T) {
	tier.Long(t)
	w := newFleetWorld(t, cluster.Options{})
	run := func(words, line string) string {
		t.Helper()
		r := w.want(t, 0, words, strings.Fields(line)...)
		return r.Stderr
	}
	runQuietly := func(line string) {
		t.Helper()
		if stderr := run("", line); strings.Contains(stderr, "WARNING") {
			t.Errorf("unibusctl %s: %s", line, stderr)
		}
	}
	wantRole := func(p *team.Person, want bus.RoomRole) {
		t.Helper()
		me, err := w.SDK(t, p).Me(t.Context())
		roles := map[bus.RoomID]bus.RoomRole{}
		for _, g := range me.Rooms {
			roles[g.Room] = g.Role
		}
		if err != nil || roles["secrets"] != want {
			t.Errorf("%s is %q, want %q: %v", p.Name, roles["secrets"], want, err)
		}
	}

	bob := w.AddUser("bob")
	runQuietly("room set secrets --grant-to fleet")
	runQuietly("room add fleet bob")
	runQuietly("room request secrets --for 30d --identity " + bob.SeedFile(t))
	runQuietly("room add secrets bob --subscribe db.>")
	runQuietly("room add secrets bob")
	wantRole(bob, bus.Writer)
	runQuietly("room remove fleet bob")
	wantRole(bob, "")
	run("(subscribe db.>)", "room add secrets bob --role reader --expires 1h")
	runQuietly("room add secrets bob --expires 2h")
	wantRole(bob, bus.Reader)
	w.want(t, 1, "permanently instead of until 2", strings.Fields("room add secrets bob --role reader")...)
	runQuietly("room add secrets bob --role reader --expires never")

	provider := httptest.NewServer(http.NotFoundHandler()) // the test makes the tokens itself
	t.Cleanup(provider.Close)
	issuer := provider.URL
	groups := []bus.SSOGroup{{Group: "staff", Rooms: []bus.InvitedRoom{}}, {Group: "db", Rooms: []bus.InvitedRoom{{Room: "secrets", Role: bus.Writer}}}}
	w.Must(change.SetSSO(t.Context(), w.Store, bus.SSOSettings{Issuer: issuer, Client: "unibus", Lasts: 86400, SignIn: 86400, Groups: groups}))
	ann := team.NewPerson(t, "ann")
	signIn := func(groups ...string) {
		t.Helper()
		token := access.Token{Issuer: issuer, Client: "unibus", Subject: "ann", Name: "ann", At: time.Now(), SignedIn: time.Now(), Groups: groups}
		w.Must(change.SignIn(t.Context(), w.Store, token, ann.Key(), "", false))
	}
	signIn("staff", "db")
	runQuietly("room add secrets ann --subscribe db.>")
	signIn("staff")
	wantRole(ann, "")
	signIn("staff", "db")
	w.want(t, 1, "after leaving their single sign-on group", strings.Fields("room add secrets ann --role reader")...)
	runQuietly("room add secrets ann --role reader --expires never")
	run("db.>", "room add secrets ann")
	signIn("staff")
	wantRole(ann, bus.Reader)
}
