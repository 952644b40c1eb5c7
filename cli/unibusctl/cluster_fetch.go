package main

import "github.com/urfave/cli/v2"

func clusterFetchCommand(*app) *cli.Command {
	return &cli.Command{Name: "fetch", Usage: "get the files that were last applied"}
}
