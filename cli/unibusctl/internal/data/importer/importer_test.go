package importer

import (
	"bytes"
	"crypto/ed25519"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf16"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/record"
)

// testKey returns the key that belongs to a letter.
func testKey(letter byte) bus.UserKey {
	var k bus.UserKey
	copy(k[:], ed25519.NewKeyFromSeed(bytes.Repeat([]byte{letter}, 32)).Public().(ed25519.PublicKey))
	return k
}

// These functions return one line of a file. more is JSON that replaces or adds
// fields.
func userLine(letter byte, handle, more string) string {
	return mergeJSON(fmt.Sprintf(`{"kind":"user","sign_pub":%q,"handle":%q,"role":"member","status":"active","expires_at":null}`, testKey(letter).Hex(), handle), more)
}

func roomLine(id string, creator byte, more string) string {
	return mergeJSON(fmt.Sprintf(`{"kind":"room","room":%q,"creator":%q,"status":"active","durable":false,"encrypted":false,"description":""}`, id, testKey(creator).Hex()), more)
}

func memberLine(id string, letter byte, role, more string) string {
	return mergeJSON(fmt.Sprintf(`{"kind":"member","room":%q,"sign_pub":%q,"role":%q,"status":"present"}`, id,
		testKey(letter).Hex(), role), more)
}

func mergeJSON(of, more string) string {
	fields := map[string]any{}
	if json.Unmarshal([]byte(of), &fields) != nil || (more != "" && json.Unmarshal([]byte("{"+more+"}"), &fields) != nil) {
		panic(of + more)
	}
	out, _ := json.Marshal(fields)
	return string(out)
}

// planOf plans the import of lines into h. It returns the items, and each of them
// as "KIND NAME OUTCOME: DETAIL".
func planOf(t testing.TB, h *testCluster, admins []string, lines ...string) ([]Item, []string) {
	t.Helper()
	docs, refused, err := readDocuments("old", strings.NewReader(strings.Join(lines, "\n")))
	if err != nil || len(refused) > 0 {
		t.Fatalf("%v, refused %v", err, refused)
	}
	if docs.admins, err = docs.resolveAdmins(admins); err != nil {
		t.Fatal(err)
	}
	p := &planner{state: h.State(), docs: docs}
	p.plan()
	var out []string
	for _, i := range p.items {
		out = append(out, fmt.Sprintf("%s %s %s: %s", i.Kind, i.Name, i.Outcome, i.Detail))
	}
	for _, kind := range kinds {
		if names := p.notInSource[kind]; len(names) > 0 {
			out = append(out, fmt.Sprintf("%s only here: %s", kind, strings.Join(names, " ")))
		}
	}
	return p.items, out
}

var testNow = time.Date(2026, 11, 25, 12, 0, 0, 0, time.UTC)

// testCluster holds the records of the cluster that is imported into.
type testCluster struct {
	*accesstest.Records
	writes uint64
}

func newEmptyCluster(t *testing.T) *testCluster {
	records := accesstest.New(t)
	records.T = testNow
	return &testCluster{Records: records}
}

func (c *testCluster) withRecord(t *testing.T, key string, record any) *testCluster {
	c.writes++
	c.Put(c.writes, key, accesstest.Encode(t, record))
	return c
}

func (c *testCluster) withUser(t *testing.T, letter byte, handle bus.Handle, role bus.Role, status bus.Status) *testCluster {
	return c.withRecord(t, testKey(letter).Hex(),
		record.User{V: record.UserVersion, Key: testKey(letter), Handle: handle, Role: role, Status: status})
}

// withRotatedKey adds a user who has rotated their own key.
func (c *testCluster) withRotatedKey(t *testing.T, before, after byte, handle bus.Handle) *testCluster {
	was, is := testKey(before), testKey(after)
	c.withRecord(t, was.Hex(), record.User{
		V: record.UserVersion, Key: was, Handle: handle, Role: bus.Member,
		Status: bus.Revoked, RotatedTo: &is,
	})
	return c.withRecord(t, is.Hex(), record.User{
		V: record.UserVersion, Key: is, Handle: handle, Role: bus.Member,
		Status: bus.Active, Rotates: &was, CreatedBy: was.NKey(),
	})
}

func (c *testCluster) withRoom(t *testing.T, id bus.RoomID, status bus.RoomStatus) *testCluster {
	return c.withRecord(t, access.RoomKey(id), bus.Room{V: bus.RoomVersion, ID: id, Creator: testKey('z'), Status: status})
}

func (c *testCluster) withMember(t *testing.T, id bus.RoomID, letter byte, role bus.RoomRole, status bus.MembershipStatus) *testCluster {
	return c.withRecord(t, access.MemberKey(id, testKey(letter)),
		record.Membership{V: record.MembershipVersion, Room: id, User: testKey(letter), Role: role, Status: status})
}

// wantLines compares a whole plan. In want, K<a> stands for the key of the letter
// a.
func wantLines(t *testing.T, got []string, want ...string) {
	t.Helper()
	for i, w := range want {
		for l := byte('a'); l <= 'z'; l++ {
			w = strings.ReplaceAll(w, "K<"+string(l)+">", testKey(l).NKey())
		}
		want[i] = w
	}
	if !slices.Equal(got, want) {
		t.Errorf("plan\n  %s\nwant\n  %s", strings.Join(got, "\n  "), strings.Join(want, "\n  "))
	}
}

// An import into a new cluster creates every user with the status of the other
// system. Its admins become members.
func TestImportFresh(t *testing.T) {
	h := newEmptyCluster(t).withUser(t, 'z', "boss", bus.Admin, bus.Active)
	_, got := planOf(
		t, h, nil,
		userLine('z', "boss", `"role":"admin"`),
		userLine('a', "alice", `"role":"admin"`),
		userLine('b', "bob", `"status":"suspended","expires_at":"2027-01-01T00:00:00Z"`),
		userLine('c', "carol", `"status":"revoked","expires_at":"2026-01-01T00:00:00Z"`),
		userLine('d', "dan", `"expires_at":"2026-01-01T00:00:00Z"`),
		roomLine("ops", 'a', `"durable":true,"description":"what happens"`),
		roomLine("sealed", 'a', `"encrypted":true`),
		roomLine("old", 'c', `"status":"archived"`),
		memberLine("ops", 'a', "owner", ""),
		memberLine("ops", 'b', "reader", ""),
		memberLine("ops", 'c', "writer", ""),
		memberLine("ops", 'd', "writer", ""),
		memberLine("old", 'a', "owner", ""),
		memberLine("sealed", 'a', "owner", ""),
		memberLine("sealed", 'b', "writer", `"status":"removed"`),
	)
	wantLines(
		t, got,
		"users alice create: K<a>, active; an admin there, and a member here without --admins alice",
		"users bob create: K<b>, member, suspended, until 2027-01-01T00:00:00Z",
		"users boss already: admin, active",
		"users carol create: K<c>, member, revoked",
		"users dan skipped: expired there at 2026-01-01T00:00:00Z",
		"rooms old create: made by carol, archived",
		"rooms ops create: made by alice, durable",
		"rooms sealed create: made by alice, encrypted",
		"members old/alice skipped: the room is archived",
		"members ops/alice create: owner",
		"members ops/bob create: reader",
		"members ops/carol skipped: the user is revoked",
		"members ops/dan skipped: the user expired there at 2026-01-01T00:00:00Z",
		"members sealed/alice create: owner",
		"members sealed/bob skipped: removed there",
	)
}

// Only users whom --admins names become admins, and only if they are active
// admins in the other system.
func TestImportAdmins(t *testing.T) {
	h := newEmptyCluster(t).withUser(t, 'z', "boss", bus.Admin, bus.Active)
	lines := []string{
		userLine('a', "alice", `"role":"admin"`), userLine('b', "bob", `"role":"admin"`), userLine('c', "carol", ""),
		userLine('d', "dan", `"role":"admin","status":"revoked"`),
	}
	items, _ := planOf(t, h, []string{"bob"}, lines...)
	roles := map[string]bus.Role{}
	for _, i := range items {
		roles[i.Name] = i.user.Role
	}
	if want := map[string]bus.Role{
		"alice": bus.Member, "bob": bus.Admin, "carol": bus.Member,
		"dan": bus.Member,
	}; !maps.Equal(roles, want) {
		t.Errorf("roles %v, want %v", roles, want)
	}
	docs, _, err := readDocuments("old", strings.NewReader(strings.Join(lines, "\n")))
	if err != nil {
		t.Fatal(err)
	}
	for name, accepted := range map[string]bool{
		"carol": false, "dan": false, "nobody": false, "": false, testKey('d').Hex(): false, testKey('a').Hex(): true, testKey('a').NKey(): true,
	} {
		if _, err := docs.resolveAdmins([]string{name}); (err == nil) != accepted {
			t.Errorf("--admins %s: %v", name, err)
		}
	}
}

// An import never restores a user, room or membership that has ended here.
func TestImportTombstones(t *testing.T) {
	h := newEmptyCluster(t).withUser(t, 'z', "boss", bus.Admin, bus.Active).withUser(t, 'a', "alice", bus.Member, bus.Revoked).
		withUser(t, 'b', "bob", bus.Member, bus.Active).withUser(t, 'c', "carol", bus.Member, bus.Active).
		withUser(t, 'd', "dan", bus.Member, bus.Suspended).withRoom(t, "ops", bus.RoomActive).withRoom(t, "old", bus.RoomArchived).
		withMember(t, "ops", 'b', bus.Writer, bus.Removed)
	items, got := planOf(
		t, h, nil,
		userLine('z', "boss", `"role":"admin"`),
		userLine('a', "alice", ""),
		userLine('b', "bob", ""),
		userLine('c', "carol", `"status":"revoked"`),
		userLine('d', "dan", ""),
		roomLine("ops", 'z', ""),
		roomLine("old", 'z', ""),
		memberLine("ops", 'a', "writer", ""),
		memberLine("ops", 'b', "writer", ""),
		memberLine("ops", 'c', "writer", ""),
		memberLine("old", 'b', "writer", ""),
	)
	for _, i := range items {
		if i.Outcome == Create {
			t.Errorf("%s %s comes back", i.Kind, i.Name)
		}
	}
	wantLines(
		t, got,
		"users alice kept: revoked here, which is final; active there",
		"users bob already: member, active",
		"users boss already: admin, active",
		"users carol revoke: active here, revoked there",
		"users dan kept: suspended here, active there",
		"rooms old kept: archived here, which is final",
		"rooms ops already: active",
		"members old/bob skipped: the room is archived",
		"members ops/alice skipped: the user is revoked",
		"members ops/bob kept: removed here",
		"members ops/carol skipped: the user is revoked",
	)
}

// If the source system has revoked a key that its owner has rotated in this cluster, the import revokes the new key
// too, unless the source system lists that key as valid.
func TestImportReplacedKeys(t *testing.T) {
	h := newEmptyCluster(t).withRotatedKey(t, 'a', 'b', "alice").withRotatedKey(t, 'c', 'd', "carol")
	items, got := planOf(t, h, nil, userLine('a', "alice", `"status":"revoked"`),
		userLine('c', "carol", `"status":"revoked"`), userLine('d', "carol2", ""))
	if items[0].revoke != testKey('a') {
		t.Errorf("revokes %s", items[0].revoke)
	}
	wantLines(
		t, got,
		"users alice revoke: replaced here by the key K<b>, revoked there",
		"users carol already: revoked",
		"users carol2 kept: called carol here",
		"users only here: alice",
	)
}

// A document in conflict says how to resolve the conflict. Documents that depend
// on it are in conflict too. A suggested command names a user by the handle that
// the user has here.
func TestImportConflicts(t *testing.T) {
	h := newEmptyCluster(t).withUser(t, 'z', "boss", bus.Admin, bus.Active).withUser(t, 'y', "alice", bus.Member, bus.Active).
		withUser(t, 'e', "eve", bus.Member, bus.Active).withUser(t, 'm', "mia", bus.Member, bus.Active).
		withRoom(t, "ops", bus.RoomActive).withRoom(t, "mine", bus.RoomActive).withRoom(t, "late", bus.RoomActive).
		withMember(t, "ops", 'e', bus.Owner, bus.Present).withMember(t, "late", 'e', bus.Writer, bus.Present).
		withMember(t, "late", 'm', bus.Writer, bus.Present).withMember(t, "late", 'z', bus.Owner, bus.Present)
	h.Put(99, testKey('x').Hex(), []byte("damaged"))
	_, got := planOf(
		t, h, nil,
		userLine('a', "alice", ""),
		userLine('e', "eve", `"status":"suspended"`),
		userLine('m', "boss", ""),
		userLine('x', "xenia", ""),
		roomLine("ops", 'z', `"durable":true`),
		roomLine("late", 'z', ""),
		roomLine("new", 'a', ""),
		roomLine("sealed", 'm', `"encrypted":true`),
		userLine('g', "gus", `"expires_at":"2026-01-01T00:00:00Z"`),
		roomLine("stale", 'g', ""),
		memberLine("ops", 'e', "reader", ""),
		memberLine("late", 'e', "reader", ""),
		memberLine("late", 'a', "reader", ""),
		memberLine("late", 'm', "writer", `"status":"removed"`),
		memberLine("new", 'm', "reader", ""),
		memberLine("nowhere", 'm', "reader", ""),
		memberLine("late", 'f', "reader", ""),
	)
	wantLines(
		t, got,
		"users alice conflict: the handle belongs to K<y> here: write another one into this line",
		"users boss kept: called mia here",
		"users eve conflict: suspended there, active here: unibusctl user suspend eve",
		"users gus skipped: expired there at 2026-01-01T00:00:00Z",
		"users xenia conflict: the record here cannot be read: unibusctl user show K<x>",
		"rooms late already: active",
		"rooms new conflict: its creator alice is in conflict",
		"rooms ops conflict: durable there, and not here: unibusctl room set ops --durable",
		"rooms sealed conflict: its creator mia has to make its first key, and is not an owner there: write an owner into this line",
		"rooms stale conflict: its creator gus expired there at 2026-01-01T00:00:00Z: write another one into this line",
		"members late/K<f> conflict: the user is neither here nor in the file",
		"members late/alice conflict: the user is in conflict",
		"members late/eve conflict: the user is in conflict",
		"members late/mia conflict: removed there, writer here: unibusctl room remove late mia",
		"members new/mia conflict: the room is in conflict",
		"members nowhere/mia conflict: the room is neither here nor in the file",
		"members ops/eve conflict: the user is in conflict",
		"users only here: alice boss",
		"rooms only here: mine",
		"members only here: late/boss",
	)
}

// A line is valid only if every field is; otherwise the refusal names each error.
func TestDocuments(t *testing.T) {
	whole := userLine('a', "alice", "")
	for in, want := range map[string]string{
		whole: "",
		strings.Replace(whole, `"role"`, `"Role"`, 1):                                       `"role": missing; "Role": unknown field`,
		strings.Replace(whole, `"role":"member"`, `"role":"member","r\u006fle":"admin"`, 1): `"role" appears twice`,
		strings.Replace(whole, `"role":"member",`, "", 1):                                   `"role": missing`,
		mergeJSON(whole, `"role":"operator"`):                                               `"role": role "operator" is refused: a role is member or admin, or auditor`,
		mergeJSON(whole, `"role":null`):                                                     `"role": not a string`,
		mergeJSON(whole, `"role":["admin"]`):                                                `field "role" is a list or an object, but must be a single value`,
		mergeJSON(whole, `"status":"on"`):                                                   `"status": "on" is not one of active suspended revoked`,
		mergeJSON(whole, `"handle":"Al"`):                                                   `"handle": handle "Al" is refused: a handle is 1 to 32 of a-z 0-9 _ - and starts with a letter; al would do`,
		mergeJSON(whole, `"sign_pub":"x"`):                                                  `"sign_pub": a user key is 64 lower-case hex digits or an nkey U... of 56 characters`,
		mergeJSON(whole, `"expires_at":"tomorrow"`):                                         `"expires_at": "tomorrow" is neither null nor a time such as 2027-01-31T12:00:00Z`,
		mergeJSON(whole, `"expires_at":1767225600`):                                         `"expires_at": not a string`,
		strings.Replace(whole, "null", "1e999", 1):                                          `"expires_at": not a string`,
		mergeJSON(whole, `"kind":"robot"`):                                                  `"kind": "robot" is not one of user room member`,
		`{}`:                                                                                `"kind": missing`,
		mergeJSON(roomLine("ops", 'a', ""), `"durable":1`):                                  `"durable": not a bool`,
		mergeJSON(roomLine("Ops", 'a', ""), `"description":"a\nb"`):                         `"room": room id "Ops" is refused: a room id is 1 to 32 of a-z 0-9 - and starts with a letter or digit; ops would do; "description": a description must be one line of text, and character 2 of this one is a line break`,
		mergeJSON(memberLine("ops", 'a', "write", ""),
			`"status":"gone"`): `"role": room role "write" is refused: a room role is reader, writer or owner; "status": "gone" is not one of present removed`,
		whole + whole:      "the line is not one complete JSON object; jq -c writes one per line",
		whole[:50]:         "the line is not one complete JSON object; jq -c writes one per line",
		"[" + whole + "]":  "the line is not one complete JSON object; jq -c writes one per line",
		"{\"a\":\"\xff\"}": "the line is not UTF-8: save the file as UTF-8",
		strings.Repeat(" ", maxLineBytes+1) + whole: "the line has more than 16384 bytes",
	} {
		_, refused, err := readDocuments("f", strings.NewReader(in))
		got := ""
		if len(refused) > 0 {
			got = refused[0].reason
		}
		if err != nil || got != want || len(refused) > 1 {
			t.Errorf("%.200s\n got %v %v\nwant %s", in, err, refused, want)
		}
	}
}

// A byte order mark, carriage returns and blank lines are no documents, and the
// other lines keep their numbers.
func TestDocumentsTolerateEditorEncodings(t *testing.T) {
	in := "\ufeff" + userLine('a', "alice", "") + "\r\n\r\n" + userLine('b', "bob", "") + "\r\n  \r\n\n\n" + userLine('c',
		"carol", "") + "\r\n\r\n\n"
	docs, refused, err := readDocuments("f", strings.NewReader(in))
	if err != nil || len(refused) > 0 {
		t.Fatal(err, refused)
	}
	var lines []int
	for _, u := range docs.users {
		lines = append(lines, u.line)
	}
	if !slices.Equal(lines, []int{1, 3, 7}) {
		t.Errorf("lines %v", lines)
	}
	wide := []byte("\xff\xfe") // as PowerShell writes a file
	for _, unit := range utf16.Encode([]rune(userLine('a', "alice", "") + "\r\n" + roomLine("ops", 'a',
		`"description":"Störung\u00a0👩‍🔬"`) + "\r\n")) {
		wide = binary.LittleEndian.AppendUint16(wide, unit)
	}
	docs, refused, err = readDocuments("f", bytes.NewReader(wide))
	if err != nil || len(refused) > 0 || len(docs.users) != 1 || docs.rooms[0].Description != "Störung\u00a0👩‍🔬" {
		t.Errorf("UTF-16: %+v %v %v", docs, refused, err)
	}

	docs, refused, err = readDocuments("f", bytes.NewReader(wide[2:]))
	if err != nil || len(docs.users) > 0 || !strings.Contains(fmt.Sprint(refused), "save the file as UTF-8") {
		t.Errorf("UTF-16 without a byte order mark: %+v %v %v", docs, refused, err)
	}
}

// If two lines have the same key, handle, room or membership, the file is
// refused.
func TestDuplicateDocumentsAreRejected(t *testing.T) {
	_, refused, err := readDocuments("f", strings.NewReader(strings.Join([]string{
		userLine('a', "alice", ""), userLine('b', "bob", ""),
		// the same key, written as an nkey
		mergeJSON(userLine('a', "al", ""), fmt.Sprintf(`"sign_pub":%q,"status":"revoked"`, testKey('a').NKey())),
		userLine('c', "bob", ""),
		roomLine("ops", 'a', ""), roomLine("ops", 'b', ""),
		memberLine("ops", 'a', "owner", ""), memberLine("ops", 'b', "owner", ""), memberLine("ops", 'a', "reader", ""),
	}, "\n")))
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, r := range refused {
		got = append(got, fmt.Sprintf("%d: %s", r.line, r.reason))
	}
	wantLines(
		t, got,
		"3: the key K<a> is already on line 1",
		"4: the handle bob is already on line 2",
		"6: the room ops is already on line 5",
		"9: the member K<a> of room ops is already on line 7",
	)
}

func TestParseCounts(t *testing.T) {
	for in, want := range map[string]string{
		"users=41,rooms=12": "users=41,rooms=12,members=0", "members=3, users=0": "users=0,rooms=0,members=3",
		"": "", "users": "", "users=": "", "users=-1": "", "users=1,users=1": "", "people=3": "", "users=1,": "", "41": "",
	} {
		got, err := ParseCounts(in)
		if (err != nil) != (want == "") || (err == nil && got.String() != want) {
			t.Errorf("%q: %v, %v", in, got, err)
		}
	}
}

// FuzzImport: the plan has each document of a valid file exactly once. It neither
// restores a user who is revoked here nor makes one an admin, and each record
// that it would write is valid.
func FuzzImport(f *testing.F) {
	for _, s := range [][]string{
		{userLine('a', "alice", `"role":"admin"`), userLine('b', "bob", `"status":"revoked"`)},
		{userLine('r', "zed", `"role":"admin"`), userLine('c', "carol", `"expires_at":"9999-12-31T23:59:59-01:00"`)},
		{roomLine("ops", 'z', `"durable":true,"encrypted":true,"description":"x"`), memberLine("ops", 'z', "owner", "")},
		{memberLine("gone", 'r', "owner", ""), memberLine("live", 'z', "owner", "")},
		{"{}", "[]", "x", "", "\ufeff"},
	} {
		f.Add(strings.Join(s, "\n"))
	}
	f.Fuzz(func(t *testing.T, text string) {
		docs, refused, err := readDocuments("f", strings.NewReader(text))
		if err != nil || len(refused) > 0 {
			return
		}
		n := 0
		for l := range strings.SplitSeq(strings.TrimPrefix(text, "\ufeff"), "\n") {
			if strings.TrimSpace(l) != "" {
				n++
			}
		}
		h := newEmptyCluster(t).withUser(t, 'z', "boss", bus.Admin, bus.Active).withUser(t, 'r', "rosa", bus.Member, bus.Revoked).
			withRoom(t, "gone", bus.RoomArchived).withRoom(t, "live", bus.RoomActive).withMember(t, "live", 'z', bus.Writer, bus.Removed)
		here := h.State()
		p := &planner{state: here, docs: docs}
		p.plan()
		if len(p.items) != n {
			t.Errorf("%d items of %d documents", len(p.items), n)
		}
		seen := map[string]bool{}
		for _, i := range p.items {
			if i.Outcome != Create {
				if i.user != nil || i.room != nil || i.member != nil {
					t.Errorf("%+v would do something", i)
				}
				continue
			}
			what := string(i.Kind) + " " + i.Name
			if seen[what] {
				t.Errorf("%s is made twice", what)
			}
			seen[what] = true
			switch {
			case i.user != nil:
				u := record.User{
					V: record.UserVersion, Key: i.user.Key, Handle: i.user.Handle, Role: i.user.Role,
					Status: i.user.Status, ExpiresAt: i.user.ExpiresAt,
				}
				_, _, known := here.User(u.Key)
				if err := u.Validate(); err != nil || u.Role == bus.Admin || known {
					t.Errorf("%+v: %v", u, err)
				}
				if _, err := json.Marshal(u); err != nil {
					t.Error(err)
				}
			case i.room != nil:
				_, _, known := here.Room(i.room.ID)
				if _, err := bus.ParseRoomID(string(i.room.ID)); err != nil || known {
					t.Errorf("%+v: %v", i.room, err)
				}
			default:
				_, _, known := here.Membership(i.member.room, i.member.user)
				if i.member.user == testKey('r') || i.member.room == "gone" || known || i.member.role.Rank() == 0 {
					t.Errorf("%+v", i)
				}
			}
		}
	})
}
