package grants

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// TestFieldsSurvive sends records with a value in every field through each operation that copies records, and
// compares the fields that accesstest.Fields says it keeps.
func TestFieldsSurvive(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	accounts := []string{"shop"}
	w := team.Start(t, cluster.Options{Accounts: accounts})
	w.WriteAdminSeed(w.Admin)
	standby := team.Open(t, cluster.Start(t, cluster.Options{Authcallout: true, Membership: true, Accounts: accounts}))
	ca, err := os.ReadFile(w.CA())
	if err != nil {
		t.Fatal(err)
	}
	r := &roundTrips{World: w, standby: standby, dir: t.TempDir(), now: time.Now(), ca: string(ca)}
	r.source = r.load(t, "src-")
	w.MustRun(t, "backup", "key", "--out", filepath.Join(r.dir, "key"))
	for _, step := range []struct {
		name string
		test func(*testing.T)
	}{
		{"restore", r.restore},
		{"export and apply", r.exportAndApply},
		{"import", r.importDocuments},
		{"room move", r.move},
		{"restore --merge and --room", r.restoreParts},
		{"an expired member", r.expiredMember},
		{"empty values in the API", r.emptyValues},
	} {
		t.Run(step.name, step.test)
	}
}

type roundTrips struct {
	*team.World
	standby *team.World // empty until the restore
	dir, ca string
	now     time.Time
	source  accesstest.Samples
}

func (r *roundTrips) write(t *testing.T, name, text string) string {
	t.Helper()
	file := filepath.Join(r.dir, name)
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

// load stores new samples as they are.
func (r *roundTrips) load(t *testing.T, prefix string) accesstest.Samples {
	s := accesstest.NewSamples(t, prefix, r.now, r.ca)
	r.BulkLoad(func(put team.Put) {
		for _, u := range s.Users {
			put(stream.Users, u.Key.Hex(), u)
		}
		for _, room := range s.Rooms {
			put(stream.Rooms, string(room.ID), room)
		}
		for _, m := range s.Members {
			put(stream.Members, string(m.Room)+"."+m.User.Hex(), m)
		}
		put(stream.Users, access.SSOKey, s.SSO)
	})
	r.AddUser(prefix + "last") // returns when every service has the records before it
	return s
}

// copyOf returns what a cluster has in the place of a sample.
func copyOf(state access.State, sample any) (stored any, ok bool) {
	switch s := sample.(type) {
	case bus.Room:
		stored, _, ok = state.Room(s.ID)
	case record.Membership:
		stored, _, ok = state.Membership(s.Room, s.User)
	case bus.SSO:
		sso, _ := access.SSO(state)
		return sso, sso.Issuer != ""
	case record.User:
		if u, _, ok := state.User(s.Key); ok || s.Hook == nil {
			if grants := slices.Clone(u.AccountGrants()); len(grants) == 1 && grants[0].GrantedBy != record.DirectActor {
				sample := s.AccountGrants()[0] // apply grants it anew
				grants[0].GrantedAt, grants[0].GrantedBy = sample.GrantedAt, sample.GrantedBy
				u = u.WithAccountGrants(grants)
			}
			return u, ok
		}
		for _, u := range state.HooksOf(s.Hook.Room) { // apply gives a hook a new key, and a lifetime in seconds
			if u.Hook.Name == s.Hook.Name {
				if u.Key, u.Handle = s.Key, s.Handle; u.ExpiresAt != nil && u.ExpiresAt.Sub(*s.ExpiresAt).Abs() < time.Minute {
					u.ExpiresAt = s.ExpiresAt
				}
				return u.User, true
			}
		}
	}
	return stored, ok
}

// compareFields checks each kept field in every sample that has a copy. At least one of them must have a value there.
// It returns the number of copies.
func compareFields(t *testing.T, w *team.World, samples []any, kept func(accesstest.Field) bool) (copies int) {
	t.Helper()
	state, shown := w.In(t).CurrentView().State(), map[string]bool{}
	for _, sample := range samples {
		record, ok := copyOf(state, sample)
		if !ok {
			continue
		}
		copies++
		for _, f := range accesstest.Fields {
			want, has := f.Value(sample)
			if !has || !kept(f) {
				continue
			}
			shown[f.Name] = shown[f.Name] || !want.IsZero()
			if got, has := f.Value(record); !has ||
				!bytes.Equal(accesstest.Encode(t, got.Interface()), accesstest.Encode(t, want.Interface())) {
				t.Errorf("%s is not kept:\nbefore %s\nafter  %s", f.Name, accesstest.Encode(t, sample), accesstest.Encode(t, record))
			}
		}
	}
	for _, f := range accesstest.Fields {
		if kept(f) && !shown[f.Name] {
			t.Errorf("%s is not kept: no sample with a value there has a copy", f.Name)
		}
	}
	return copies
}

// backup returns the arguments that restore a new backup, into either cluster.
func (r *roundTrips) backup(t *testing.T, name string) []string {
	file, key := filepath.Join(r.dir, name), filepath.Join(r.dir, "key")
	cluster.WaitFor(t, time.Minute, "a backup, once the loaded rooms have their streams", func() error {
		_ = os.Remove(file) // of an incomplete attempt
		if out := r.CLI("--direct", "backup", "create", "--out", file, "--recipients-file", key+".pub"); out.Code != 0 {
			return fmt.Errorf("exit %d: %s", out.Code, out.Stderr)
		}
		return nil
	})
	seed, err := os.ReadFile(r.Seed("ops"))
	if err != nil {
		t.Fatal(err)
	}
	pair, err := nkeys.ParseDecoratedNKey(seed)
	if err != nil {
		t.Fatal(err)
	}
	signer, err := pair.PublicKey()
	if err != nil {
		t.Fatal(err)
	}
	return []string{"--direct", "restore", file, "--age-identity", key, "--signer", signer, "--yes"}
}

func keptByRestore(f accesstest.Field) bool { return f.Restore == accesstest.Kept }

func (r *roundTrips) restore(t *testing.T) {
	r.standby.MustRun(t, append(r.backup(t, "whole.backup"), "--revoked", "none")...)
	if all := r.source.All(); compareFields(t, r.standby, all, keptByRestore) != len(all) {
		t.Error("a record is missing")
	}
}

func (r *roundTrips) restoreParts(t *testing.T) {
	later := r.load(t, "later-")
	r.MustRun(t, "room", "add", "later-ops", "admin")
	r.MustRun(t, "room", "pub", "later-ops", "something to restore")
	restore := slices.Clip(r.backup(t, "later.backup"))
	records := later.All()[1:] // without the provider, which the standby has already
	r.standby.MustRun(t, append(restore, "--merge", "--revoked", "none")...)
	if compareFields(t, r.standby, records, func(f accesstest.Field) bool {
		return keptByRestore(f) &&
			!strings.HasPrefix(f.Name, "SSO.")
	}) != len(records) {
		t.Error("--merge: a record is missing")
	}

	r.MustRun(t, "room", "archive", "later-ops", "--messages", "purge", "--yes")
	r.MustRun(t, append(restore, "--room", "later-ops")...)
	archived := []string{"Room.Status", "Room.ArchivedAt", "Room.Holds"}
	compareFields(t, r.World, later.All(), func(f accesstest.Field) bool { return keptByRestore(f) && !slices.Contains(archived, f.Name) })
}

// exportAndApply gives everything in the export other names and keys, so that apply has to make it.
func (r *roundTrips) exportAndApply(t *testing.T) {
	exported := r.MustRun(t, "access", "export").Stdout
	r.MustRun(t, "apply", r.write(t, "same.yaml", exported), "--check", "--prune")
	r.checkNoSecrets(t, exported+r.MustRun(t, "access", "export", "--json").Stdout)

	want := accesstest.NewSamples(t, "new-", r.now, r.ca)
	renames := []string{"src-last", "src-last", "src-", "new-"} // the first is no sample
	for i, u := range r.source.Users {
		renames = append(renames, u.Key.NKey(), want.Users[i].Key.NKey())
	}
	r.MustRun(t, "apply", r.write(t, "off.yaml", "sso: {issuer: none}"), "--yes")
	t.Log(r.MustRun(t, "apply", r.write(t, "renamed.yaml", strings.NewReplacer(renames...).Replace(exported)), "--yes", "--secrets-out=-").Stdout)
	compareFields(t, r.World, want.All(), func(f accesstest.Field) bool { return f.Export == accesstest.Kept })
	for _, m := range want.Members {
		ordinary := m.Status == bus.Present && m.Through == "" && m.AddedBy != bus.SSOActor
		if _, made := copyOf(r.In(t).CurrentView().State(), m); made != ordinary {
			t.Errorf("made: %t, want %t: %+v", made, ordinary, m)
		}
	}
}

func (r *roundTrips) checkNoSecrets(t *testing.T, output string) {
	checked := 0
	for _, f := range accesstest.Fields {
		for _, sample := range r.source.All() {
			value, has := f.Value(sample)
			if !has || f.Export != accesstest.Secret {
				continue
			}
			for text := range strings.SplitSeq(string(accesstest.Encode(t, value.Interface())), `"`) {
				if _, err := bus.ParseUserKey(text); len(text) < 32 || (err == nil && text[0] == 'U') { // a name, a time or a public key
					continue
				}
				if checked++; strings.Contains(output, text) {
					t.Errorf("the export has a secret of %s", f.Name)
				}
			}
		}
	}
	if checked == 0 {
		t.Error("the samples have no secret")
	}
}

// importDocuments writes exactly the kept fields into the documents. Import refuses unknown and missing ones.
func (r *roundTrips) importDocuments(t *testing.T) {
	s := accesstest.NewSamples(t, "imported-", r.now, r.ca)
	s.Users = slices.DeleteFunc(s.Users, func(u record.User) bool { return u.Hook != nil || u.Rotates != nil })
	s.Members = slices.DeleteFunc(s.Members, func(m record.Membership) bool { return m.Status == bus.Invited })
	var lines bytes.Buffer
	for _, sample := range s.All()[1:] {
		record := reflect.TypeOf(sample)
		doc := dict{"kind": strings.TrimSuffix(strings.ToLower(record.Name()), "ship")}
		for _, f := range accesstest.Fields {
			if value, has := f.Value(sample); has && f.Import == accesstest.Kept {
				field, _ := record.FieldByName(strings.TrimPrefix(f.Name, record.Name()+"."))
				name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
				doc[cmp.Or(map[string]string{"user": "sign_pub"}[name], name)] = value.Interface()
			}
		}
		delete(doc, "v")
		if err := json.NewEncoder(&lines).Encode(doc); err != nil {
			t.Fatal(err)
		}
	}
	counts := fmt.Sprintf("users=%d,rooms=%d,members=%d", len(s.Users), len(s.Rooms), len(s.Members))
	r.MustRun(t, "--direct", "import", r.write(t, "import.ndjson", lines.String()),
		"--expect", counts, "--admins", "imported-owner", "--yes")
	compareFields(t, r.World, s.All(), func(f accesstest.Field) bool { return f.Import == accesstest.Kept })
}

// move is done by an admin who is no member of either room.
func (r *roundTrips) move(t *testing.T) {
	old := r.load(t, "old-")
	r.MustRun(t, "room", "create", "successor", "--durable", "--owner", "old-last")
	output := r.MustRun(t, "room", "move", "old-ops", "successor").Stderr
	for _, want := range []string{
		"old-ops is not told", "old-invited is not taken along", "old-guest is not taken along", "old-staff is not taken along",
		"git (hook) is not taken along", "max_age unlimited instead of 7d", "old-paused becomes reader",
	} {
		if !strings.Contains(output, want) {
			t.Errorf("room move does not say %q:\n%s", want, output)
		}
	}
	room := old.Rooms[0]
	room.ID = "successor"
	want := []any{room}
	for _, m := range old.Members {
		if m.Room != "old-ops" || m.Status != bus.Present || m.Through != "" || m.AddedBy == bus.SSOActor {
			continue
		}
		if m.Room = room.ID; m.Afterwards != "" {
			m = m.At(*m.ExpiresAt)
		}
		want = append(want, m)
	}
	if compareFields(t, r.World, want, func(f accesstest.Field) bool { return f.Move == accesstest.Kept }) != len(want) {
		t.Error("a member is missing")
	}
	if again := r.MustRun(t, "room", "move", "old-ops", "successor"); again.Stdout != "" {
		t.Errorf("a repeated move changes something:\n%s", again.Stdout)
	}
}

func (r *roundTrips) expiredMember(t *testing.T) {
	user := r.source.Users[2]
	hooks := slices.DeleteFunc(slices.Clone(r.source.Users), func(u record.User) bool { return u.Hook == nil })
	r.BulkLoad(func(put team.Put) { // an expiry cannot be set in the past
		for _, u := range []record.User{user, hooks[0]} {
			u.ExpiresAt = &u.CreatedAt
			put(stream.Users, u.Key.Hex(), u)
		}
	})
	r.AddUser("after-expiry")
	lines := strings.Split(r.MustRun(t, "room", "members", "src-ops", "--all").Stdout, "\n")
	for _, key := range []bus.UserKey{user.Key, hooks[0].Key} {
		if !slices.ContainsFunc(lines, func(l string) bool { return strings.Contains(l, key.NKey()) && strings.Contains(l, "expired") }) {
			t.Errorf("room members does not show %s as expired:\n%s", key, strings.Join(lines, "\n"))
		}
	}
}

// A field that sets an end must not be taken for absent when a script leaves it empty.
func (r *roundTrips) emptyValues(t *testing.T) {
	root, zeroTime := r.In(t).API(1, r.Admin), "0001-01-01T00:00:00Z"
	for _, c := range []struct {
		method, path string
		body         dict
		field        string
		empty        []any
	}{
		{"POST", "/v1/invites", dict{"role": "member"}, "access_until", []any{"", nil, zeroTime}},
		{"POST", "/v1/invites", dict{"role": "member"}, "access_seconds", []any{"", nil, 0}},
		{"POST", "/v1/rooms/src-ops/hooks", dict{"name": "empty"}, "expires_in_seconds", []any{"", nil, 0}},
		{"POST", "/v1/rooms/src-ops/hooks/git/renew", dict{}, "expires_in_seconds", []any{"", nil}}, // 0 is documented
		{"PUT", "/v1/rooms/src-ops/members/src-last", dict{"role": "reader"}, "expires_at", []any{"", nil, zeroTime}},
		{"PATCH", "/v1/users/src-last", dict{}, "expires_at", []any{"", zeroTime}}, // null is documented
	} {
		for _, c.body[c.field] = range c.empty {
			if got := root.Do(t, c.method, c.path, c.body); got.Status != http.StatusBadRequest {
				t.Errorf("%s %s with %v: %s", c.method, c.path, c.body, got)
			}
		}
	}
}
