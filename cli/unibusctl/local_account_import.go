package main

import (
	"github.com/urfave/cli/v2"

	"unibus.internal/cli/unibusctl/local"
	"unibus.internal/cli/unibusctl/nodes"
)

func localAccountImportCommand(a *app) *cli.Command {
	var file string
	return withLocalCluster(a, cli.Command{
		Name: "import", ArgsUsage: "FILE", Usage: "add the accounts and shares of a file",
		Description: "The file has ACCOUNT and SHARE rows of an inventory, as migrate plan writes them. Nothing is removed,\n" +
			"and nobody is disconnected. It asks before it changes the limits or shares of an account that exists,\n" +
			"or lets a third account read the requests to a shared service.\n\n" +
			"   unibusctl local account import move/accounts.env",
		Before: parseArgs(stringArg(&file)),
	}, func(c *cli.Context, cluster *local.Cluster) error {
		rows, err := nodes.ReadAccountRows(file)
		if err != nil {
			return err
		}
		if err := cluster.ImportAccounts(c.Context, rows); err != nil {
			return err
		}
		return printImportedRows(a, rows)
	})
}

func printImportedRows(a *app, rows nodes.AccountRows) error {
	accounts := []map[string]any{}
	var lines []string
	for _, account := range rows.Accounts {
		accounts = append(accounts, map[string]any{"name": account.Name, "limits": account.Limits})
		lines = append(lines, "account "+account.Row())
	}
	for _, share := range rows.Shares {
		lines = append(lines, "share "+share.String())
	}
	if a.JSON {
		return a.Print(map[string]any{"accounts": accounts, "shares": rows.Shares}, nil)
	}
	for _, line := range lines {
		if err := a.Printf("%s", line); err != nil {
			return err
		}
	}
	return nil
}
