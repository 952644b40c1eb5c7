package backup

import (
	"maps"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/rescue"
	"unibus.internal/internal/natsd/stream"
)

// withChosenTokens filters a saved copy of the users stream so that only the chosen login tokens work. It also lists
// the copy's tokens. The copy may be seconds or months old, which only the operator knows. So if it has tokens, a nil
// choice is a bus.Conflict error.
func withChosenTokens(saved rescue.Copy, choice *rescue.TokenChoice, now time.Time) (rescue.Copy, []rescue.RestoredToken, error) {
	var revive rescue.TokenChoice
	if choice != nil {
		revive = *choice
	}

	// disableTokens returns r with the tokens that weren't chosen disabled, along with the tokens that r has.
	disableTokens := func(r stream.Record) (stream.Record, []rescue.RestoredToken) {
		key, isUserRecord := strings.CutPrefix(r.Key, stream.Subject(stream.Users, ""))
		if !isUserRecord {
			return r, nil
		}
		user, tokens := rescue.WithholdTokens(stream.Record{Key: key, Revision: r.Revision, At: r.At, Value: r.Value}, revive, now)
		r.Value = user.Value
		return r, tokens
	}

	// List the tokens in each user's newest record. Later records overwrite earlier ones in byUser.
	byUser := map[string][]rescue.RestoredToken{}
	users := access.NewTable(access.Keep{})
	err := saved(func(r stream.Record) error {
		if key, isUserRecord := strings.CutPrefix(r.Key, stream.Subject(stream.Users, "")); isUserRecord {
			users.Put(stream.Record{Key: key, Revision: r.Revision, At: r.At, Value: r.Value})
		}
		_, byUser[r.Key] = disableTokens(r)
		if byUser[r.Key] == nil {
			delete(byUser, r.Key)
		}
		return nil
	})
	if err != nil {
		return nil, nil, err
	}
	var tokens []rescue.RestoredToken
	for _, user := range slices.Sorted(maps.Keys(byUser)) {
		tokens = append(tokens, byUser[user]...)
	}

	// Mark the chosen tokens that are known to someone who has left, as far as the copy shows.
	knownTo := whoKnowsTokens(users.At(now, stream.NewestLevel), func(p access.Person) bool { return !p.ActiveAt(now) })
	for i, t := range tokens {
		if t.Revived {
			tokens[i].KnownTo = knownTo[t.ID]
		}
	}

	// Check the choice against those tokens.
	if choice == nil && len(tokens) > 0 {
		return nil, tokens, bus.E(bus.Conflict, "restoring this saved stream could undo revocations: "+
			"the copy has %d login tokens, which may have been revoked since it was made", len(tokens)).
			WithHint("if the copy comes from a repair that was just interrupted, add --revive-tokens all. Otherwise, " +
				"set that flag to none or to the IDs of the tokens to keep")
	}
	for _, id := range revive.IDs {
		if !slices.ContainsFunc(tokens, func(t rescue.RestoredToken) bool { return t.ID == id }) {
			return nil, tokens, bus.E(bus.NotFound, "login token %s is not in the copy being restored, or was already expired or revoked in that copy", id)
		}
	}

	return func(each func(stream.Record) error) error {
		return saved(func(r stream.Record) error {
			r, _ = disableTokens(r)
			return each(r)
		})
	}, tokens, nil
}
