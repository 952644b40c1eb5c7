// Package systemd embeds a node's systemd units, so that unibusctl can install the ones that match its version.
package systemd

import "embed"

// Units has the units with their drop-ins, users and directories.
//
//go:embed *.service *.path *.socket *.target *.timer */*.conf
var Units embed.FS
