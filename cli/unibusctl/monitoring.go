package main

import "github.com/urfave/cli/v2"

func monitoringCommand(*app) *cli.Command {
	return &cli.Command{Name: "monitoring", Usage: "set up Prometheus and Grafana"}
}
