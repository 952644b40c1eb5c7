package main

import "github.com/urfave/cli/v2"

func shareCommand(*app) *cli.Command {
	return &cli.Command{Name: "share", Usage: "share subjects and streams between accounts"}
}
