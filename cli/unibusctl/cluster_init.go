package main

import "github.com/urfave/cli/v2"

func clusterInitCommand(*app) *cli.Command {
	return &cli.Command{Name: "init", Usage: "install a cluster on three machines"}
}
