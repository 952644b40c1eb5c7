package rescue

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/record"
)

const (
	shopToken    = "00000000000000a1"
	roomsToken   = "00000000000000a2"
	revokedToken = "00000000000000a3"
	expiredToken = "00000000000000a4"
)

var (
	beforeBackup = time.Unix(1_700_000_000, 0).UTC()
	afterBackup  = time.Unix(1_700_000_150, 0).UTC()
	nextYear     = time.Unix(1_800_000_000, 0).UTC()
)

func shopGrant(mode bus.AccountMode) record.AccountGrant {
	rights := bus.AccountRights{Mode: mode}
	return record.AccountGrant{Account: "shop", AccountRights: rights, GrantedAt: beforeBackup, GrantedBy: "direct"}
}

// tokenFixture is a backup with an admin, and a machine with tokens. The admin has created the token for the account.
type tokenFixture struct {
	*recordFixture
	admin, bot bus.UserKey
}

func newTokenFixture(t *testing.T) tokenFixture {
	f := tokenFixture{newRecordFixture(t), accesstest.Key(t), accesstest.Key(t)}
	f.putUser(f.admin, "ann", func(u *record.User) { u.Role = bus.Admin })
	f.putUser(f.bot, "bot", f.withTokens)
	return f
}

func (f tokenFixture) withTokens(u *record.User) {
	u.Machine = true
	*u = u.WithAccountGrants([]record.AccountGrant{shopGrant(bus.AccountFull)}).WithLoginTokens([]record.LoginToken{
		{ID: shopToken, Account: "shop", CreatedAt: beforeBackup, CreatedBy: f.admin.NKey()},
		{ID: roomsToken, CreatedAt: beforeBackup, CreatedBy: f.bot.NKey()},
		{ID: revokedToken, CreatedAt: beforeBackup, CreatedBy: f.bot.NKey(), Ended: bus.TokenRevoked},
		{ID: expiredToken, CreatedAt: beforeBackup, CreatedBy: f.bot.NKey(), ExpiresAt: &afterBackup},
	})
}

// restored returns a cluster into which the backup was restored without tokens, and whose machine was then edited.
func (f tokenFixture) restored(edit func(*record.User)) *recordFixture {
	cluster := newRecordFixture(f.t)
	cluster.records = mustPlan(f.t, f.recordFixture, cluster, RestoreOptions{}).writes
	u, err := access.DecodeUser(cluster.records[PartUsers][f.bot.Hex()])
	if err != nil {
		f.t.Fatal(err)
	}
	edit(u)
	cluster.put(PartUsers, f.bot.Hex(), accesstest.Encode(f.t, *u))
	return cluster
}

func describeTokens(tokens []RestoredToken) string {
	var words []string
	for _, t := range tokens {
		words = append(words, strings.TrimSpace(fmt.Sprint(t.ID[14:], " ", t.Revived, " ", t.KnownTo)))
	}
	return strings.Join(words, ", ")
}

// A restore lists the tokens that work in the backup, and writes each as ended unless it is asked for.
func TestRestoreRevivesTokensOnlyOnRequest(t *testing.T) {
	f := newTokenFixture(t)
	all := TokenChoice{All: true}
	for name, c := range map[string]struct {
		options RestoreOptions
		listed  string
		working []string
	}{
		"by default":       {RestoreOptions{}, "a1 false, a2 false", nil},
		"with merge":       {RestoreOptions{Merge: true}, "a1 false, a2 false", nil},
		"one":              {RestoreOptions{ReviveTokens: TokenChoice{IDs: []string{roomsToken}}}, "a1 false, a2 true", []string{roomsToken}},
		"all":              {RestoreOptions{ReviveTokens: all}, "a1 true, a2 true", []string{shopToken, roomsToken}},
		"creator revoked":  {RestoreOptions{ReviveTokens: all, Revoked: []bus.UserKey{f.admin}}, "a1 false ann, a2 true", []string{roomsToken}},
		"its user revoked": {RestoreOptions{ReviveTokens: all, Revoked: []bus.UserKey{f.bot}}, "", nil},
	} {
		p := mustPlan(t, f.recordFixture, newRecordFixture(t), c.options)
		u, err := access.DecodeUser(p.writes[PartUsers][f.bot.Hex()])
		if err != nil {
			t.Fatal(err)
		}
		var working []string
		for _, token := range u.LoginTokens() {
			if u.TokenEnd(token, beforeBackup) == "" { // a cluster's clock may be behind
				working = append(working, token.ID)
			}
		}
		if listed := describeTokens(p.report().Tokens); listed != c.listed || !slices.Equal(working, c.working) {
			t.Errorf("%s: lists %q and lets %q work, want %q and %q", name, listed, working, c.listed, c.working)
		}
	}
	for _, id := range []string{revokedToken, expiredToken, "ffffffffffffffff"} {
		o := RestoreOptions{ReviveTokens: TokenChoice{IDs: []string{id}}}
		if _, err := planRestore(f.snapshot(), newRecordFixture(t).records, o, afterBackup); bus.CodeOf(err) != bus.NotFound {
			t.Errorf("token %s: %v", id, err)
		}
	}
}

// A second restore accepts the cluster as the first has left it. It revives a withheld token, unless something else has
// ended the token since.
func TestSecondRestoreRevivesWithheldTokens(t *testing.T) {
	f := newTokenFixture(t)
	same := mustPlan(t, f.recordFixture, f.restored(func(*record.User) {}), RestoreOptions{})
	if len(same.writes[PartUsers])+len(same.skipped)+len(same.toRevive) > 0 || describeTokens(same.tokens) != "a1 false, a2 false" {
		t.Errorf("the same restore again: %+v, revives %v", same.report(), same.toRevive)
	}
	for name, c := range map[string]struct {
		edit func(*record.User)
		want []revival
	}{
		"nothing":       {func(*record.User) {}, []revival{{f.bot, shopToken}, {f.bot, roomsToken}}},
		"token revoked": {func(u *record.User) { (*u.Tokens)[0].Ended = bus.TokenRevoked }, []revival{{f.bot, roomsToken}}},
		"token revived": {func(u *record.User) { (*u.Tokens)[0].Ended = "" }, []revival{{f.bot, roomsToken}}},
		"granted anew":  {func(u *record.User) { (*u.Grants)[0].GrantedAt = afterBackup }, []revival{{f.bot, roomsToken}}},
		"interrupted":   {func(u *record.User) { u.InterruptedAt = &afterBackup }, nil},
	} {
		p := mustPlan(t, f.recordFixture, f.restored(c.edit), RestoreOptions{Merge: true, ReviveTokens: TokenChoice{All: true}})
		if !slices.Equal(p.toRevive, c.want) {
			t.Errorf("%s: revives %v, want %v", name, p.toRevive, c.want)
		}
	}
}

func TestMergeReportsWiderGrantsAndTokens(t *testing.T) {
	f := newTokenFixture(t)
	endGrant := func(u *record.User) { (*u.Grants)[0].EndedAt = &beforeBackup }
	revoke := []string{"account revoke shop bot"}
	for name, c := range map[string]struct {
		inBackup func(*record.User)
		want     []string
	}{
		"grant ended":     {endGrant, []string{"account revoke shop bot", "token revoke " + shopToken}},
		"grant narrower":  {func(u *record.User) { (*u.Grants)[0].Mode = bus.AccountSubscribeOnly }, revoke},
		"grant temporary": {func(u *record.User) { (*u.Grants)[0].ExpiresAt = &nextYear }, revoke},
		"key disabled":    {func(u *record.User) { u.KeyDisabled = true }, []string{"user set bot --no-key", "token revoke " + roomsToken}},
		"grant by group":  {func(u *record.User) { (*u.Grants)[0].GrantedBy = bus.SSOActor }, revoke},
		"grant limited":   {func(u *record.User) { (*u.Grants)[0].MaxConnections = 5 }, []string{"account grant shop bot --max-connections 5"}},
		"token revoked":   {func(u *record.User) { (*u.Tokens)[1].Ended = bus.TokenRevoked }, []string{"token revoke " + roomsToken}},
		"token unknown":   {func(u *record.User) { *u.Tokens = (*u.Tokens)[1:] }, []string{"token revoke " + shopToken}},
	} {
		other := newRecordFixture(t)
		other.putUser(f.bot, "bot", func(u *record.User) { f.withTokens(u); c.inBackup(u) })
		var got []string
		for _, w := range mustPlan(t, other, f.recordFixture, RestoreOptions{Merge: true}).report().Wider {
			got = append(got, strings.TrimPrefix(w.Next, "unibusctl "))
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
		if wider := mustPlan(t, f.recordFixture, other, RestoreOptions{Merge: true}).report().Wider; len(wider) > 0 {
			t.Errorf("%s, the other way round: %v", name, wider)
		}
	}
}
