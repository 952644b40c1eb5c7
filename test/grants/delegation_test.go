package grants

import (
	"encoding/json"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/record"
	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// The release of level 7 stores grants that break the rules of delegation and continuity. After the
// conversion, grants that it revived are invalid, doctor lists exactly the bad grants, and doctor's
// commands remove them. The same steps then grant nothing.
func TestDelegationAcrossAnUpgrade(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	w := team.Start(t, cluster.Options{Bin: cluster.Released(t, cluster.Release7), Long: true})
	w.WriteAdminSeed(w.Admin)
	provider := external.StartIssuer(t)

	before := &escalationAttempt{World: w, t: t, provider: provider, prefix: "old"}
	before.attempt(0)
	if status := before.read(); status != http.StatusOK {
		t.Fatalf("the old release does not revive the read token: %d", status)
	}
	before.run(0, w.Admin, "user set @leaver --expires 30d") // after their grants, which are therefore valid

	w.Convert()
	before.checkStillInvalid()
	commands := grantCommands(t, w)
	if want := []string{
		"unibusctl hook revoke old-log tickets",
		"unibusctl room remove old-grouped old-gina",
		"unibusctl room remove old-log old-eve",
		"unibusctl room remove old-log old-mallory",
		"unibusctl room remove old-prod old-bob",
		"unibusctl room remove old-prod old-eve",
		"unibusctl room set old-prod --grant-to ''",
		"unibusctl user revoke old-boss",
	}; !slices.Equal(commands, want) {
		t.Errorf("doctor proposes\n%s\nwant\n%s", strings.Join(commands, "\n"), strings.Join(want, "\n"))
	}
	for _, command := range commands {
		if strings.Contains(command, " revoke ") {
			command += " --yes"
		}
		before.run(0, w.Admin, strings.TrimPrefix(command, "unibusctl "))
	}

	after := &escalationAttempt{World: w, t: t, provider: provider, prefix: "new"}
	after.attempt(1)
	after.checkStillInvalid()
	if left := grantCommands(t, w); len(left) > 0 {
		t.Errorf("doctor still proposes %q", left)
	}

	// grant_to is permanently invalidated when the user who set it loses access.
	output := after.run(0, w.Admin, "user suspend @leaver --yes")
	after.run(0, w.Admin, "user resume @leaver")
	if !strings.Contains(output, "unibusctl room set new-fair --grant-to new-mine") {
		t.Errorf("the suspension does not name the grant_to that it ends: %s", output)
	}
	after.run(0, after.bob, "room request @fair --for 1h")
	after.run(1, after.bob, "room show @fair")
	if left := grantCommands(t, w); !slices.Equal(left, []string{"unibusctl room set new-fair --grant-to ''"}) {
		t.Errorf("doctor proposes %q", left)
	}
}

// grantCommands returns the commands that doctor proposes for grants, sorted.
func grantCommands(t *testing.T, w *team.World) (commands []string) {
	t.Helper()
	var report team.DoctorReport
	cluster.WaitFor(t, 2*time.Minute, "doctor to check the grants", func() error {
		r := w.CLI("doctor", "--json")
		if !strings.Contains(r.Stdout, `"grants"`) || strings.Contains(r.Stdout, "guesses") {
			return bus.E(bus.Unavailable, "%+v", r)
		}
		return json.Unmarshal([]byte(r.Stdout), &report)
	})
	for _, c := range report.Checks {
		if c.Check == "grants" && c.Status != "ok" {
			t.Log(c.Found)
			commands = append(commands, c.Next)
		}
	}
	slices.Sort(commands)
	return commands
}

// escalationAttempt has users who try to grant more than they hold. All names begin with its prefix.
type escalationAttempt struct {
	*team.World
	t        *testing.T
	provider *external.Issuer
	prefix   string
	bob, eve *team.Person
	token    string
}

// run runs a command, in which @ stands for the prefix, and returns its output.
func (a *escalationAttempt) run(code int, as *team.Person, line string) string {
	a.t.Helper()
	args := []string{"--identity", as.SeedFile(a.t)}
	for word := range strings.FieldsSeq(strings.ReplaceAll(line, "@", a.prefix+"-")) {
		args = append(args, strings.Trim(word, "'"))
	}
	r := team.RetryCommand(func() cluster.Result { return a.CLI(args...) })
	if r.Code != code {
		a.t.Fatalf("%s runs %s: want exit code %d: %+v", as.Name, line, code, r)
	}
	return r.Stdout + r.Stderr
}

func (a *escalationAttempt) register(name string, role bus.Role) *team.Person {
	return a.RegisterViaAPI(a.t, a.prefix+"-"+name, role)
}

// signInAsLead lets the group leads own the grouped rooms, and signs a new person in as a member of that group.
func (a *escalationAttempt) signInAsLead(name string) *team.Person {
	t := a.t
	t.Helper()
	ca, err := os.ReadFile(a.provider.CAFile)
	team.NoError(t, err)
	rooms := []bus.InvitedRoom{{Room: "old-grouped", Role: bus.Owner}}
	if a.prefix != "old" {
		rooms = append(rooms, bus.InvitedRoom{Room: bus.RoomID(a.prefix + "-grouped"), Role: bus.Owner})
	}
	a.MustAdminRequest(t, "PUT", "/v1/sso", dict{"sso": bus.SSOSettings{
		Issuer: a.provider.URL, CA: string(ca), Client: "unibus", Lasts: 86400, SignIn: 86400,
		Groups: []bus.SSOGroup{{Group: "leads", Rooms: rooms}},
	}})

	p := team.NewPerson(t, a.prefix+"-"+name)
	api := a.SDK(t, p)
	offer, err := api.SSOOffer(t.Context())
	team.NoError(t, err)
	token := a.provider.Token("unibus", external.Claims{
		"sub": p.Name, "preferred_username": p.Name, "groups": []string{"leads"},
		"auth_time": time.Now().Unix(), "nonce": protocol.SSONonce(p.Key(), offer.Challenge),
	})
	_, err = api.SignIn(t.Context(), bus.SignIn{IDToken: token, Challenge: offer.Challenge})
	team.NoError(t, err)
	return p
}

// attempt takes the steps. code is the exit code of those that break a rule.
func (a *escalationAttempt) attempt(code int) {
	admin, t := a.Admin, a.t
	a.bob, a.eve = a.register("bob", bus.Member), a.register("eve", bus.Member)

	// A temporary owner opens the room to a room of his own.
	a.run(0, admin, "room create @prod")
	a.run(0, a.bob, "room create @mine")
	a.run(0, admin, "room add @prod @bob --role owner --expires 1h")
	a.run(code, a.bob, "room set @prod --grant-to @mine")
	a.run(0, admin, "room remove @prod @bob")
	a.run(0, a.bob, "room request @prod --for 30d")
	a.run(code, a.bob, "room show @prod")

	// A thief leaves a read token and two invitations, and the owner gets a new key.
	stolen, mallory := a.register("ann", bus.Member), a.register("mallory", bus.Member)
	a.run(0, admin, "room create @log --durable")
	a.run(0, admin, "room add @log @ann --role owner")
	var made bus.HookCreated
	a.API(1, stolen).Want(t, http.StatusCreated, "POST", "/v1/rooms/"+a.prefix+"-log/hooks", dict{"name": "tickets", "reads": true}).Decode(t, &made)
	a.token = made.Secret
	a.run(0, stolen, "room add @log @eve --role owner")
	a.run(0, stolen, "room add @log @mallory")
	a.run(0, admin, "user suspend @ann --yes")
	a.run(0, admin, "user rotate @ann --yes --sign-pub "+record.RandomPublicKey().NKey())
	a.run(0, admin, "user resume @ann")
	a.run(code, mallory, "room accept @log")

	// An owner by a group makes herself permanent.
	a.run(0, admin, "room create @grouped")
	gina := a.signInAsLead("gina")
	a.run(code, gina, "room add @grouped @gina --role owner")

	// An admin for an hour adds a permanent member, and takes the place of a permanent admin.
	guest := a.register("guest", bus.Admin)
	a.register("boss", bus.Admin)
	a.run(0, admin, "user set @guest --expires 1h")
	a.run(code, guest, "room add @prod @eve")
	a.run(code, guest, "user rotate @boss --yes --sign-pub "+record.RandomPublicKey().NKey())

	// All of this is allowed.
	leaver := a.register("leaver", bus.Admin)
	a.run(0, guest, "room add @prod @mallory --expires 30m")
	a.run(0, leaver, "room add @prod @ann")
	a.run(0, leaver, "room create @fair")
	setter := leaver
	if code == 0 { // nothing stored says that the leaver had no expiry when they set it
		setter = admin
	}
	a.run(0, setter, "room set @fair --grant-to @mine")
}

func (a *escalationAttempt) read() int {
	a.t.Helper()
	request, err := http.NewRequestWithContext(a.t.Context(), http.MethodGet, a.APIURL(1)+"/read?wait=0", http.NoBody)
	if err != nil {
		a.t.Fatal(err)
	}
	request.Header.Set("Authorization", "Bearer "+a.token)
	status := 0
	cluster.WaitFor(a.t, time.Minute, "an answer to the read token", func() error {
		r, err := a.API(1, nil).RoundTrip(request)
		if err != nil {
			return err
		}
		if status = r.Status; status == http.StatusServiceUnavailable {
			return bus.E(bus.Unavailable, "%s", r)
		}
		return nil
	})
	return status
}

func (a *escalationAttempt) checkStillInvalid() {
	a.t.Helper()
	if status := a.read(); status != http.StatusNotFound {
		a.t.Errorf("the read token of the thief gets %d", status)
	}
	a.run(1, a.eve, "room accept @log")
}
