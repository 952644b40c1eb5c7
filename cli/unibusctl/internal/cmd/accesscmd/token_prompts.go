package accesscmd

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"unicode"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/internal/wording"
)

// confirmSimilarMachine asks for confirmation before "token create" adds a machine user whose name looks like a typo of
// an existing one. It also asks if the token goes to a pipe or a file, as long as the input is a terminal.
func confirmSimilarMachine(ctx context.Context, a *cmdutil.App, name bus.Handle) error {
	if name == "" || a.Yes || !a.CanAsk() {
		return nil
	}

	users, err := cmdutil.QueryBackend(ctx, a, func(ctx context.Context, b cmdutil.Backend) ([]bus.UserInfo, error) {
		// Look for similar names only if the user certainly doesn't exist. If the lookup fails for another reason,
		// addTokenMachine repeats it and reports the error.
		if _, err := b.User(ctx, string(name)); err == nil || bus.CodeOf(err) != bus.NotFound {
			return nil, nil
		}
		return b.AllUsers(ctx, bus.UserQuery{})
	})
	if err != nil {
		return err
	}

	for _, u := range users {
		if u.Status != bus.Revoked && isLikelyTypo(string(name), string(u.Handle)) {
			return a.ConfirmPlan([]string{fmt.Sprintf("There is no user %s. Did you mean %s?", name, u.Handle)},
				fmt.Sprintf("add %s as a new machine user?", name))
		}
	}
	return nil
}

// isLikelyTypo reports whether name is one typo away from existing. It ignores numbered names such as worker1 and
// worker2, which are similar on purpose.
func isLikelyTypo(name, existing string) bool {
	withoutDigits := func(s string) string { return strings.Join(strings.FieldsFunc(s, unicode.IsDigit), "") }
	return isOneTypoApart(name, existing) && withoutDigits(name) != withoutDigits(existing)
}

// isOneTypoApart reports whether a and b differ by one added, missing or wrong character, or by two swapped neighbours.
func isOneTypoApart(a, b string) bool {
	// Skip the common prefix, so that the strings start at their first difference.
	for a != "" && b != "" && a[0] == b[0] {
		a, b = a[1:], b[1:]
	}
	if a == "" || b == "" {
		return len(a)+len(b) == 1
	}

	isSwap := len(a) > 1 && a[1:2]+a[:1]+a[2:] == b
	return isSwap || a[1:] == b || a == b[1:] || a[1:] == b[1:]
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
		tokens, err := b.LoginTokens(ctx, "" /* all users */)
		i := slices.IndexFunc(tokens, func(t bus.LoginTokenInfo) bool { return t.ID == id })
		if i < 0 {
			return err
		}

		token := tokens[i]
		question = fmt.Sprintf("revoke token %s of %s permanently?", id, token.Handle)

		connections, err := b.Connections(ctx, bus.ConnectionQuery{User: token.NKey})
		if err != nil {
			a.Infof("Couldn't check whether this token is in use: %v", err)
			return err
		}
		printTokenConnections(a, token, connections)
		return nil
	})

	return question
}

func printTokenConnections(a *cmdutil.App, token bus.LoginTokenInfo, connections bus.ConnectionList) {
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
