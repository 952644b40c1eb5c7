package cmdutil

import (
	"fmt"
	"slices"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/data/backup"
	"unibus.internal/internal/control/rescue"
)

// ReviveTokensFlag returns the --revive-tokens flag, which selects the restored login tokens that work again.
func ReviveTokensFlag(choice *rescue.TokenChoice) cli.Flag {
	return &cli.StringSliceFlag{
		Name: "revive-tokens", Usage: "re-enable the restored login token with this `ID` (repeat); also accepts all or none",
		Action: func(_ *cli.Context, words []string) error {
			if slices.Equal(words, []string{"all"}) || slices.Equal(words, []string{"none"}) {
				choice.All = words[0] == "all"
				return nil
			}

			for _, word := range words {
				id, err := bus.ParseLoginTokenID(word)
				if err != nil {
					return clierr.Usagef("--revive-tokens takes all, none, or IDs of login tokens (16 hex digits each)")
				}
				choice.IDs = append(choice.IDs, id)
			}
			return nil
		},
	}
}

// DescribeRestoredToken identifies a login token from a backup by its ID, name, user and what it gives access to.
func DescribeRestoredToken(t rescue.RestoredToken) string {
	name, target := "", "the rooms"
	if t.Name != "" {
		name = " (" + t.Name + ")"
	}
	if t.Account != "" {
		target = "account " + string(t.Account)
	}
	return fmt.Sprintf("login token %s%s of %s for %s", t.ID, name, t.Handle, target)
}

// PrintRestoredTokens prints whether each login token from a backup works again.
func PrintRestoredTokens(a *App, tokens []rescue.RestoredToken) {
	for _, t := range tokens {
		switch {
		case t.Revived:
			a.Printf("%s is revived", DescribeRestoredToken(t))
		case t.KnownTo != "": // the name of a revoked user who may know the token
			a.Printf("%s is not revived, because %s has seen it", DescribeRestoredToken(t), t.KnownTo)
		default:
			a.Printf("%s is not revived", DescribeRestoredToken(t))
		}
	}
}

func WarnOfKnownTokens(a *App, tokens []rescue.RestoredToken) {
	for _, t := range tokens {
		a.WarnAlways("%s", backup.DescribeKnownToken(t))
	}
}

// HasWithheldTokens reports whether any restored token is disabled only because the operator didn't ask to revive it.
func HasWithheldTokens(tokens []rescue.RestoredToken) bool {
	return slices.ContainsFunc(tokens, func(t rescue.RestoredToken) bool { return !t.Revived && t.KnownTo == "" })
}

// ExplainWithheldTokens says how to re-enable the tokens that a restore has left disabled, if there are any.
func ExplainWithheldTokens(a *App, tokens []rescue.RestoredToken) {
	if HasWithheldTokens(tokens) {
		a.Infof("Restored tokens are disabled by default, because a token may have been revoked since the backup. To " +
			"enable those that weren't revoked, repeat the restore with --merge and --revive-tokens ID. To enable every token, use --revive-tokens all")
	}
}

func PrintRestoredWorkloads(a *App, logins []bus.WorkloadInfo) {
	for _, w := range logins {
		a.Printf("%s is restored as ended; unless it was revoked since the backup, apply your access file, or: %s", w, CreateWorkloadCommand(w))
	}
}
