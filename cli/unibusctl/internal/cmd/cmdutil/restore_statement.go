package cmdutil

import (
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/data/backup"
)

// RevokedFlag returns the --revoked flag, with which the operator says who has lost access since a backup.
func RevokedFlag(statement *backup.Statement) cli.Flag {
	return &cli.StringSliceFlag{
		Name:  "revoked",
		Usage: "revoke `USER` (username or key), who lost access or got a new key after the backup (repeat); none states that nobody did",
		Action: func(_ *cli.Context, users []string) error {
			statement.IsGiven = len(users) > 0 // actions also run for flags that aren't set
			switch {
			case slices.Equal(users, []string{"none"}):
				return nil
			case slices.Contains(users, "none"):
				return clierr.Usagef("--revoked none can't be combined with other users. For a user who is called none, specify their key")
			}
			statement.Revoked = users
			return nil
		},
	}
}

// DescribeStatement returns a plan's line about the users who have lost access since the backup.
func DescribeStatement(statement backup.Statement) string {
	switch {
	case !statement.IsGiven:
		return "access that was removed later would work again, so " + backup.StatementHint
	case len(statement.Revoked) == 0:
		return "you have stated that nobody lost access later"
	}
	return "you have stated that only these users lost access later: " + strings.Join(statement.Revoked, ", ")
}
