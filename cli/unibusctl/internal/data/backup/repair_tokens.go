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

	tokens, err := listCopiedTokens(saved, revive, now)
	if err != nil {
		return nil, nil, err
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
			if user, isUser := asUserRecord(r); isUser {
				user, _ = rescue.WithholdTokens(user, revive, now)
				r.Value = user.Value
			}
			return each(r)
		})
	}, tokens, nil
}

// asUserRecord converts a message of the users stream to a record of the bucket, whose key lacks the subject's prefix.
func asUserRecord(r stream.Record) (user stream.Record, isUser bool) {
	key, isUser := strings.CutPrefix(r.Key, stream.Subject(stream.Users, ""))
	return stream.Record{Key: key, Revision: r.Revision, At: r.At, Value: r.Value}, isUser
}

// listCopiedTokens returns the login tokens in each user's newest record in a copy of the users stream. It marks those
// that revive selects, and says if such a token is known to someone who has left, as far as the copy shows.
func listCopiedTokens(saved rescue.Copy, revive rescue.TokenChoice, now time.Time) (tokens []rescue.RestoredToken, err error) {
	byUser := map[string][]rescue.RestoredToken{} // later records overwrite earlier ones
	users := access.NewTable(access.Keep{})
	err = saved(func(r stream.Record) error {
		if user, isUser := asUserRecord(r); isUser {
			users.Put(user)
			_, byUser[user.Key] = rescue.WithholdTokens(user, revive, now)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	for _, user := range slices.Sorted(maps.Keys(byUser)) {
		tokens = append(tokens, byUser[user]...)
	}

	knownTo := whoKnowsTokens(users.At(now, stream.NewestLevel), func(p access.Person) bool { return !p.ActiveAt(now) })
	for i, t := range tokens {
		if t.Revived {
			tokens[i].KnownTo = knownTo[t.ID]
		}
	}
	return tokens, nil
}
