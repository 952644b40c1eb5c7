package accesscmd

import (
	"context"
	"fmt"
	"strings"
	"unicode"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/typo"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/internal/wording"
)

// confirmSimilarMachine asks for confirmation before a command adds a machine user to account whose name looks like a
// typo of an existing one. It also asks if the token goes to a pipe or a file, as long as the input is a terminal.
func confirmSimilarMachine(ctx context.Context, a *cmdutil.App, account bus.AppAccount, name bus.Handle) error {
	if name == "" || a.Yes || !a.CanAsk() {
		return nil
	}

	others, err := cmdutil.QueryBackend(ctx, a, func(ctx context.Context, b cmdutil.Backend) ([]bus.Handle, error) {
		return listNamesToCompare(ctx, a, b, account, name)
	})
	if err != nil {
		return err
	}

	for _, other := range others {
		if isLikelyTypo(string(name), string(other)) {
			return a.ConfirmPlan([]string{fmt.Sprintf("There is no user %s. Did you mean %s?", name, other)},
				fmt.Sprintf("add %s as a new machine user?", name))
		}
	}
	return nil
}

// listNamesToCompare returns the usernames of which name could be a typo. It returns none unless the caller may add that
// user to account, and the user certainly doesn't exist. If a lookup fails, the command repeats it and reports the error.
func listNamesToCompare(
	ctx context.Context, a *cmdutil.App, b cmdutil.Backend, account bus.AppAccount, name bus.Handle,
) (names []bus.Handle, err error) {
	c, _ := readCaller(ctx, a, b)
	if c.actsAsOwnerOf(account) {
		grants, _ := b.Grants(ctx, bus.GrantQuery{Account: account, All: true})
		for _, g := range grants {
			if g.Handle == name {
				return nil, nil
			}
			if !g.Ended {
				names = append(names, g.Handle)
			}
		}
		return names, nil
	}

	if !c.isAdmin() {
		return nil, nil
	}
	if _, err := b.User(ctx, string(name)); bus.CodeOf(err) != bus.NotFound {
		return nil, nil
	}
	users, err := b.AllUsers(ctx, bus.UserQuery{SimilarTo: string(name)})
	for _, u := range users {
		if u.Status != bus.Revoked {
			names = append(names, u.Handle)
		}
	}
	return names, err
}

// isLikelyTypo reports whether name is one typo away from existing. It ignores numbered names such as worker1 and
// worker2, which are similar on purpose.
func isLikelyTypo(name, existing string) bool {
	withoutDigits := func(s string) string { return strings.Join(strings.FieldsFunc(s, unicode.IsDigit), "") }
	return typo.IsOneApart(name, existing) && withoutDigits(name) != withoutDigits(existing)
}

// tokenRevokeQuestion returns the confirmation prompt for "token revoke". If a person will be asked, it looks up the
// token's user, and prints the connections that would be closed.
func tokenRevokeQuestion(ctx context.Context, a *cmdutil.App, id string) string {
	question := fmt.Sprintf("revoke token %s permanently?", id)
	if a.Yes || !a.CanAsk() {
		return question
	}
	// A failed lookup must not prevent a revocation.
	_ = a.ReadBackend(ctx, func(ctx context.Context, b cmdutil.Backend) error {
		token, err := findToken(ctx, b, id)
		if err != nil {
			return err
		}
		question = fmt.Sprintf("revoke token %s of %s permanently?", id, token.Handle)
		printTokenConnections(ctx, a, b, token)
		return nil
	})

	return question
}

// findToken returns the login token with this ID, if the caller may see it.
func findToken(ctx context.Context, b cmdutil.Backend, id string) (bus.LoginTokenInfo, error) {
	tokens, err := b.FindLoginTokens(ctx, bus.LoginTokenQuery{ID: id})
	if err != nil {
		return bus.LoginTokenInfo{}, err
	}
	if len(tokens) == 0 {
		return bus.LoginTokenInfo{}, bus.E(bus.NotFound, "no login token %s", id).WithHint("unibusctl token list")
	}
	return tokens[0], nil
}

// confirmRotation asks a person at a terminal before a rotation without an overlap, which ends the old token at once.
func confirmRotation(ctx context.Context, a *cmdutil.App, o tokenRotateOptions) error {
	endsNow := o.rotation.Overlap != nil && *o.rotation.Overlap == 0
	if !endsNow || !cmdutil.IsAttended(a) {
		return nil
	}
	beforePrompt(ctx, a, func(ctx context.Context, b cmdutil.Backend) error {
		token, err := findToken(ctx, b, o.id)
		if err == nil {
			printTokenConnections(ctx, a, b, token)
		}
		return err
	})
	return a.Confirm(fmt.Sprintf("rotate token %s, and end it now?", o.id))
}

// printTokenConnections says how many of a user's connections use token, and lists them.
func printTokenConnections(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, token bus.LoginTokenInfo) {
	connections, err := b.Connections(ctx, bus.ConnectionQuery{Account: token.Account, User: token.NKey})
	if err != nil {
		a.Infof("Couldn't check whether this token is in use: %v", err)
		return
	}

	usingToken := connectionsWithToken(connections, token.ID)
	warning := ""
	if len(usingToken) > 0 {
		warning = "WARNING: "
	}
	a.Infof("%s%s has %s. Revoking this token for %s will close %d.",
		warning, token.Handle, wording.Pluralize(len(connections.Connections), "open connection"), tokenTarget(token), len(usingToken))
	printConnectionsToClose(a, usingToken)
	noteUnknownConnections(a, connections)
}
