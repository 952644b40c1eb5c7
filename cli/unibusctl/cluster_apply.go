package main

import "github.com/urfave/cli/v2"

func clusterApplyCommand(*app) *cli.Command {
	return &cli.Command{Name: "apply", Usage: "make the nodes match the files"}
}
