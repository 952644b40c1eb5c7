package main

import "github.com/urfave/cli/v2"

func migratePlanCommand(a *app) *cli.Command {
	var old oldClusterFlags
	return &cli.Command{
		Name: "plan", ArgsUsage: "PATH...", Usage: "show what moves and what cannot, and write the files",
		Flags: old.flags(),
		Action: func(*cli.Context) error {
			_, err := old.logins(a)
			return err
		},
	}
}
