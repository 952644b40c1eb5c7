package offboard

import (
	"context"
	"slices"
	"testing"
	"time"

	"unibus.internal/bus"
)

var errNoRoute = bus.E(bus.NotFound, "there is no such route").WithReason(bus.ReasonNoRoute)

// oldNode answers like a node of a release that doesn't track the secrets of departed users. Its only user is the
// revoked admin ann.
type oldNode struct {
	Cluster
	seen  bus.Credentials
	ended []string
}

var ann = bus.UserInfo{Handle: "ann", NKey: "UANN", Role: bus.Admin, Status: bus.Revoked}

func (*oldNode) DepartedUsers(context.Context, string) ([]bus.DepartedUser, error) {
	return nil, errNoRoute
}

func (*oldNode) KeepSecrets(context.Context, string) (bus.Change, error) {
	return bus.Change{}, errNoRoute
}

func (*oldNode) User(context.Context, string) (bus.UserDetail, error) {
	return bus.UserDetail{UserInfo: ann}, nil
}

func (n *oldNode) UserAccess(context.Context, string) (bus.UserAccess, error) {
	return bus.UserAccess{User: ann, Seen: n.seen}, nil
}

// PatchUser disables a key, which creates one last token just before.
func (n *oldNode) PatchUser(_ context.Context, user string, _ bus.UserPatch) (bus.Change, error) {
	n.seen.Keys = slices.DeleteFunc(slices.Clone(n.seen.Keys), func(u bus.UserInfo) bool { return u.NKey == user })
	n.seen.Tokens = append(n.seen.Tokens, bus.LoginTokenInfo{ID: "late"})
	n.ended = append(n.ended, user)
	return bus.Change{Verified: true}, nil
}

func (n *oldNode) RevokeLoginToken(_ context.Context, id string) (bus.Change, error) {
	n.seen.Tokens = slices.DeleteFunc(slices.Clone(n.seen.Tokens), func(t bus.LoginTokenInfo) bool { return t.ID == id })
	n.ended = append(n.ended, id)
	return bus.Change{Verified: true}, nil
}

func TestEndLooksAgainUntilNothingIsLeft(t *testing.T) {
	node := &oldNode{seen: bus.Credentials{Keys: []bus.UserInfo{{NKey: "UBILLING"}}, Tokens: []bus.LoginTokenInfo{{ID: "early"}}}}
	_, err := End(t.Context(), node, "ann", EndOptions{Timeout: time.Minute, Now: time.Now})
	if want := []string{"UBILLING", "early", "late"}; err != nil || !slices.Equal(node.ended, want) {
		t.Errorf("it has ended %q, want %q: %v", node.ended, want, err)
	}
}

func TestEndSparesTheCallersKey(t *testing.T) {
	node := &oldNode{seen: bus.Credentials{Keys: []bus.UserInfo{{NKey: "UCI"}}, Tokens: []bus.LoginTokenInfo{{ID: "token"}}}}
	result, err := End(t.Context(), node, "ann", EndOptions{Caller: "UCI", Timeout: time.Minute, Now: time.Now})
	if err == nil || !slices.Equal(node.ended, []string{"token"}) || len(result.After.Undecided.Keys) != 1 {
		t.Errorf("it has ended %q, and left %+v: %v", node.ended, result.After, err)
	}
}

// activeUserNode answers for a user who has access, as after the revocation of a key that an admin has replaced.
type activeUserNode struct{ Cluster }

func (activeUserNode) DepartedUsers(context.Context, string) ([]bus.DepartedUser, error) {
	return nil, nil
}

func TestEndFailsForUserWithAccess(t *testing.T) {
	if _, err := End(t.Context(), activeUserNode{}, "ann", EndOptions{Timeout: time.Minute, Now: time.Now}); bus.CodeOf(err) != bus.Conflict {
		t.Errorf("nothing was ended, but the result is: %v", err)
	}
}

func TestOldNodeLeavesSecretsUndecided(t *testing.T) {
	left := bus.Credentials{Tokens: []bus.LoginTokenInfo{{ID: "token"}}, Issuers: []bus.IssuerName{"prod"}}
	if got := UndecidedAfter(bus.Change{Consequences: &bus.Consequences{Left: left}}); len(got.Tokens) != 1 || len(got.Issuers) != 0 {
		t.Errorf("after its revocation, %+v is undecided", got)
	}
	if _, err := Keep(t.Context(), &oldNode{}, "ann"); !NeedsUpgrade(err) {
		t.Errorf("keeping secrets: %v", err)
	}
}
