package main

import "github.com/urfave/cli/v2"

func proxyCommand(*app) *cli.Command {
	return &cli.Command{Name: "proxy", Usage: "connect programs that have no TLS or login"}
}
