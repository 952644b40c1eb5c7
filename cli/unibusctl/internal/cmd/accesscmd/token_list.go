package accesscmd

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/wording"
)

// listedToken is a row of "token list".
type listedToken struct {
	bus.LoginTokenInfo
	Connections *int `json:"connections"` // nil if they couldn't be counted on every node
}

type tokenListOptions struct {
	user    string
	account bus.AppAccount
}

func tokenListCommand(a *cmdutil.App) *cli.Command {
	var o tokenListOptions
	return &cli.Command{
		Name: "list", Usage: "list login tokens, and when they were last used",
		Description: "Lists your login tokens and those of the accounts that you own, or everyone's if you are an admin or auditor. With " +
			"full or read-only access to an account, add --account to see its tokens.\n\n" +
			"CONNS counts the open connections that use a token, or is ? if a node didn't respond. EXPIRES shows when the token will " +
			"stop working. This can be before its own expiry date, if the user or their account access expires first.\n\n" +
			"Tokens that recently stopped working, for example because they were revoked, are listed too, with the reason. They " +
			"disappear from the list if their user gets a new key.\n\n" +
			"If you bypass the API with --direct, the list can't show when each token was last used.\n\n" +
			"   unibusctl token list --account shop",
		Flags: []cli.Flag{
			&cli.StringFlag{
				Name: "user", Usage: "only tokens that belong to `USER`",
				Action: cmdutil.ParseInto(&o.user, cmdutil.ParseUserName),
			},
			&cli.StringFlag{
				Name: "account", Usage: "only tokens for `ACCOUNT`",
				Action: cmdutil.ParseInto(&o.account, bus.ParseAppAccount),
			},
		},
		Action: func(c *cli.Context) error { return runTokenList(c.Context, a, o) },
	}
}

// runTokenList prints the login tokens that the caller may see and that match the filters in o, sorted by user.
func runTokenList(ctx context.Context, a *cmdutil.App, o tokenListOptions) error {
	tokens, err := cmdutil.QueryBackend(ctx, a, func(ctx context.Context, b cmdutil.Backend) ([]listedToken, error) { return readTokens(ctx, a, b, o) })
	if err != nil {
		return err
	}

	slices.SortStableFunc(tokens, func(x, y listedToken) int { return cmp.Compare(x.Handle, y.Handle) })
	if len(tokens) == 0 && !a.JSON {
		a.Infof("no matching login tokens are visible to you. To create one: unibusctl token create --help")
	}

	if a.IsBrief() {
		return showTokens(a, tokens)
	}
	header := table.Row{"id", "user", "account", "name", "status", "expires", "last used", "successor"}
	return term.PrintRows(&a.Console, map[string]any{"tokens": tokens}, tokens, header, func(t listedToken) table.Row {
		return table.Row{
			t.ID, t.Handle, cmp.Or(string(t.Account), roomsLabel), t.Name, cmp.Or(string(t.Ended), "valid"),
			wording.FormatTime(t.End()), wording.FormatTime(t.LastUsed), cmp.Or(t.Successor, "-"),
		}
	})
}

// readTokens returns the tokens that match o. It counts their connections, unless the output is the full table, whose
// columns scripts rely on.
func readTokens(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, o tokenListOptions) ([]listedToken, error) {
	c, err := readCaller(ctx, a, b)
	if err != nil {
		return nil, err
	}
	list := func(account bus.AppAccount, user string) ([]bus.LoginTokenInfo, error) {
		return b.FindLoginTokens(ctx, bus.LoginTokenQuery{Account: account, User: user})
	}
	tokens, err := listLogins(c, o.account, o.user, list, func(t bus.LoginTokenInfo) bus.AppAccount { return t.Account })
	if err != nil {
		return nil, err
	}

	var counts map[string]int
	if len(tokens) > 0 && (a.IsBrief() || a.JSON) {
		counts = countConnectionsByToken(ctx, b, c, o)
	}

	rows := make([]listedToken, len(tokens))
	for i, t := range tokens {
		rows[i].LoginTokenInfo = t
		if counts != nil {
			rows[i].Connections = new(counts[t.ID])
		}
	}
	return rows, nil
}

// connectionCountTimeout keeps a node that doesn't respond from holding up the list of tokens.
const connectionCountTimeout = 5 * time.Second

// countConnectionsByToken returns how many open connections use each of the tokens that match o, by token ID. It returns nil
// unless every node has responded, because a count of zero tells the reader that a token is safe to revoke.
func countConnectionsByToken(ctx context.Context, b cmdutil.Backend, c caller, o tokenListOptions) map[string]int {
	q := bus.ConnectionQuery{Account: o.account, User: o.user}
	if !c.seesEverything() && !slices.Contains(c.ViewedAccounts, o.account) {
		q = bus.ConnectionQuery{} // selects all that the caller may see
	}

	ctx, cancel := context.WithTimeout(ctx, connectionCountTimeout)
	defer cancel()
	list, err := b.Connections(ctx, q)
	if err != nil || len(list.Missing) > 0 {
		return nil
	}

	counts := map[string]int{}
	for _, connection := range list.Connections {
		counts[connection.Token]++
	}
	return counts
}

// roomsLabel stands for the rooms in a column of accounts. No account has such a name.
const roomsLabel = "(rooms)"

// showTokens prints login tokens in the short table for a terminal.
func showTokens(a *cmdutil.App, tokens []listedToken) error {
	header := table.Row{"id", "user", "account", "name", "expires", "conns", "last used"}
	return cmdutil.ShowList(a, tokens, header, func(t listedToken) table.Row {
		connections := "?"
		if t.Connections != nil {
			connections = fmt.Sprint(*t.Connections)
		}

		lastUsed := "never"
		switch {
		case t.LastUsed != nil:
			lastUsed = cmdutil.AgeOf(a, *t.LastUsed) + " ago"
		case a.Settings.Direct:
			lastUsed = "unknown"
		}

		name := t.Name
		if t.Leaf {
			name = strings.TrimSpace("(leaf node) " + name)
		}
		return table.Row{t.ID, t.Handle, cmp.Or(string(t.Account), roomsLabel), name, briefTokenExpiry(a, t.LoginTokenInfo), connections, lastUsed}
	})
}

// briefTokenExpiry says when a token expires or, if it has ended, why.
func briefTokenExpiry(a *cmdutil.App, t bus.LoginTokenInfo) string {
	expires := cmp.Or(describeTokenEnd(t.Ended), cmdutil.ExpiresIn(a, t.End()))
	if t.Ended == bus.TokenInterrupted { // clearer than describeTokenEnd's wording, which scripts rely on
		expires = "user lost access"
	}
	if t.EndsWith != "" { // the expiry is that of the grant or the user, not the token's own
		expires += " (" + string(t.EndsWith) + ")"
	}
	if t.Successor != "" && t.Ended == "" {
		expires += " (rotated)"
	}
	return expires
}
