// Package systemd holds the units of a node, so that unibusctl can install those of its own version from anywhere.
package systemd

import "embed"

// Units has the units with their drop-ins, users and directories.
//
//go:embed *.service *.path *.target *.timer */*.conf
var Units embed.FS
