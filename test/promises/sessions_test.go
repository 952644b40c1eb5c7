package promises

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"slices"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/natsperm"
	"unibus.internal/internal/control/record"
	"unibus.internal/test/cluster"
	"unibus.internal/test/patterns"
	"unibus.internal/test/tier"
)

// storedMember is the input of testdata/sessions.
type storedMember struct {
	SSO    bus.SSOSettings
	Groups []string
	Own    []record.AccountGrant
	At     time.Time
}

// mintedSession is its output.
type mintedSession struct {
	Chosen []bus.AccountAccess
	Tags   []string
	Minted bus.SubjectPermissions
}

// For any stored record, today's code chooses the group and computes the session's digest like each release that can run beside it.
// Otherwise their services would close each other's sessions during an upgrade.
func TestSessionsOfRelease(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	count := 10_000
	if cluster.Full {
		count = 100_000
	}
	random := patterns.NewRandom(tier.Seed(t))
	members := make([]storedMember, count)
	for i := range members {
		members[i] = randomMember(random)
	}
	now := today.mintSessions(t, members)
	checkLookups(t, members, now)
	eachRelease(t, []release{cluster.Release12, cluster.Release12b}, func(t *testing.T, r release) {
		for i, was := range r.mintSessions(t, members) {
			if !reflect.DeepEqual(was, now[i]) {
				record, _ := json.Marshal(members[i])
				t.Fatalf("%s\nthe release: %+v\ntoday:       %+v", record, was, now[i])
			}
		}
	})
}

// checkLookups checks that a limited member may look up streams only if both their group and their limits allow it.
func checkLookups(t *testing.T, members []storedMember, sessions []mintedSession) {
	t.Helper()
	var allowed, withheld int
	for i, is := range sessions {
		m := members[i]
		stored, _ := json.Marshal(m)
		hasLookup := allowsLookup(is.Minted)
		limits, _ := record.User{}.WithAccountGrants(m.Own).OwnGrant("shop", m.At)
		if !limits.LimitsGroup || !limits.IsValidAt(m.At) || !slices.Contains(is.Minted.Publish.Allow, bus.StreamLookupSubject) {
			continue
		}
		want := allowsLookup(natsperm.ForCredential(limits.AccountRights)) && allowsLookup(natsperm.ForCredential(is.Chosen[0].AccountRights))
		switch {
		case hasLookup != want:
			t.Fatalf("%s\nthe lookup is allowed: %t", stored, hasLookup)
		case hasLookup:
			allowed++
		default:
			withheld++
		}
	}
	if min(allowed, withheld) < len(members)/200 {
		t.Errorf("too few cases: %d limited members have the lookup, and it is withheld from %d", allowed, withheld)
	}
}

func allowsLookup(p bus.SubjectPermissions) bool {
	return natsperm.Decide(p, bus.SubjectUse{Publish: true, Subject: bus.StreamLookupSubject}).Allowed
}

func (r release) mintSessions(t *testing.T, members []storedMember) (sessions []mintedSession) {
	t.Helper()
	input, err := json.Marshal(members)
	if err != nil {
		t.Fatal(err)
	}
	login, module := "released.go", "bus"
	if r == today {
		login, module = "today.go", "test"
	}
	source := cluster.RepositoryFile("test/promises/testdata/sessions")
	cmd := exec.CommandContext(t.Context(), "go", "run", filepath.Join(source, "main.go"), filepath.Join(source, login))
	cmd.Dir = filepath.Join(r.tree(t), module)
	cmd.Env = append(os.Environ(), "GOWORK=off", "CGO_ENABLED=0")
	cmd.Stdin = bytes.NewReader(input)
	cmd.Stderr = t.Output()
	output, err := cmd.Output()
	if err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(output, &sessions); err != nil || len(sessions) != len(members) {
		t.Fatalf("%d sessions: %v", len(sessions), err)
	}
	return sessions
}

// randomMember returns a member of up to three groups with up to three grants in sequence, at a time when some have expired.
func randomMember(random patterns.Random) storedMember {
	start := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	m := storedMember{At: start.AddDate(0, 0, random.IntN(3))}
	for i := range random.IntN(4) {
		given := bus.AccountAccess{Account: "shop", AccountRights: randomRights(random)}
		m.Groups = append(m.Groups, fmt.Sprint("group-", i))
		m.SSO.Groups = append(m.SSO.Groups, bus.SSOGroup{Group: m.Groups[i], Accounts: []bus.AccountAccess{given}})
	}
	var next *record.AccountGrant
	for day := random.IntN(4); day > 0; day-- {
		g := record.AccountGrant{
			Account: "shop", AccountRights: randomRights(random).For("b"),
			GrantedBy: "direct", LimitsGroup: random.IntN(4) > 0, Afterwards: next,
		}
		if next != nil || random.IntN(3) == 0 {
			g.ExpiresAt = new(start.AddDate(0, 0, day))
		}
		if random.IntN(20) == 0 {
			g.RevokedBy = "direct"
		}
		next = &g
		m.Own = []record.AccountGrant{g}
	}
	return m
}

// randomRights often returns presets, or patterns that come close to them, because there one more subject changes a comparison.
func randomRights(random patterns.Random) bus.AccountRights {
	if random.IntN(3) == 0 {
		return random.Rights()
	}
	presets := []bus.Preset{
		"consume:S/c", "read-bucket:b", "write-bucket:b", "read-objects:b", "write-objects:b", "publish:a.>", "serve:a", "call:a",
	}
	near := []string{bus.StreamLookupSubject, "$JS.API.STREAM.*", "$JS.API.>", "$JS.>", "$KV.>", "a.{handle}"}
	r := bus.AccountRights{Mode: bus.AccountPatterns}
	for range 1 + random.IntN(3) {
		r.Presets = append(r.Presets, presets[random.IntN(len(presets))])
	}
	if random.IntN(4) == 0 {
		r.Inbox = bus.PrivateInbox
	}
	switch random.IntN(6) {
	case 0:
		r.Publish, r.Subscribe = r.Permissions()
		r.Presets = nil
	case 1:
		r.Publish.Allow = []string{"$JS.API.INFO", "$JS.API.*.*.>", "$JS.ACK.>", "$JS.FC.>", "$KV.>", "$O.>"}
		r.Presets = nil
	}
	for _, list := range []*[]string{&r.Publish.Allow, &r.Publish.Deny} {
		if random.IntN(5) == 0 {
			*list = append(*list, near[random.IntN(len(near))])
		}
	}
	if random.IntN(5) == 0 {
		units := []time.Duration{-1, time.Millisecond, time.Second, time.Minute, time.Hour}
		r.Responses = bus.NewResponses(random.IntN(5)-1, time.Duration(random.IntN(2000))*units[random.IntN(len(units))])
	}
	return r
}
