package main

import "github.com/urfave/cli/v2"

func clusterReplaceCommand(*app) *cli.Command {
	return &cli.Command{Name: "replace", Usage: "replace a lost node"}
}
