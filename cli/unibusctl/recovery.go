package main

import "github.com/urfave/cli/v2"

func recoveryCommand(*app) *cli.Command {
	return &cli.Command{Name: "recovery", Usage: "keep all keys of an operator in one encrypted file"}
}
