package backup

import (
	"fmt"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/control/rescue"
	"unibus.internal/internal/natsd/stream"
)

// Both a restore and a repair from a saved copy point out the revived tokens that a departed admin created.
func TestTokensKnownToDepartedUsers(t *testing.T) {
	now := time.Unix(1_800_000_000, 0)
	const leaversToken, annsToken = "00000000000000a1", "00000000000000a2"

	leaver, ann, bot := accesstest.User(accesstest.Key(t), "leaver"), accesstest.User(accesstest.Key(t), "ann"), accesstest.User(accesstest.Key(t), "bot")
	leaver.Status, leaver.RevokedAt = bus.Revoked, &now
	bot.Machine = true
	bot = bot.WithLoginTokens([]record.LoginToken{{ID: leaversToken, CreatedBy: leaver.Key.NKey()}, {ID: annsToken, CreatedBy: ann.Key.NKey()}})

	var records []stream.Record
	for i, u := range []record.User{leaver, ann, bot} {
		records = append(records, stream.Record{Key: u.Key.Hex(), Revision: uint64(i + 1), Value: accesstest.Encode(t, u)})
	}
	describe := func(tokens []rescue.RestoredToken) (text string) {
		for _, token := range tokens {
			if token.KnownTo != "" {
				text += fmt.Sprintf("%s:%s ", token.ID[14:], token.KnownTo)
			}
		}
		return text
	}

	snap := &rescue.Snapshot{At: now, Level: stream.NewestLevel, Parts: []rescue.Part{{Name: rescue.PartUsers, Records: records}}}
	backup := Restorable{snap: snap}
	all := rescue.TokenChoice{All: true}
	for _, c := range []struct {
		options Options
		want    string
	}{
		{Options{}, ""},
		{Options{ReviveTokens: all}, "a1:leaver "},
		{Options{ReviveTokens: rescue.TokenChoice{IDs: []string{annsToken}}}, ""},
		{Options{ReviveTokens: all, Revoked: []string{"ann"}}, "a1:leaver "}, // ann's token stays disabled
		{Options{ReviveTokens: rescue.TokenChoice{IDs: []string{annsToken}}, Revoked: []string{"ann"}}, "a2:ann "},
	} {
		if got := describe(backup.KnownTokens(c.options, now)); got != c.want {
			t.Errorf("%+v: got %q, want %q", c.options, got, c.want)
		}
	}

	savedCopy := func(each func(stream.Record) error) error {
		for _, r := range records {
			r.Key = stream.Subject(stream.Users, r.Key)
			if err := each(r); err != nil {
				return err
			}
		}
		return nil
	}
	if _, tokens, err := withChosenTokens(savedCopy, &all, now); err != nil || describe(tokens) != "a1:leaver " {
		t.Errorf("a saved copy has %+v, %v", tokens, err)
	}
}
