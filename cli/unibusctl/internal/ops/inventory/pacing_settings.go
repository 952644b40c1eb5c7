package inventory

import (
	"fmt"

	"unibus.internal/internal/health/pacing"
)

// PacingKey is the inventory's key for Inventory.ConnectionPacing.
const PacingKey = "CONNECTION_PACING"

// AllowsPacing reports whether overloaded nodes may limit new connections.
func (inv *Inventory) AllowsPacing() bool { return inv.ConnectionPacing != pacing.Off }

func (p *inventoryParser) setPacing(value string) error {
	if _, err := pacing.ParseRate(value); err != nil {
		return fmt.Errorf("%s %w", PacingKey, err)
	}
	p.inv.ConnectionPacing = value
	return nil
}

// PacingNote tells an operator, in a plan, that unibus may add a firewall rule.
const PacingNote = "a node that is overloaded by logins will slow down new client connections with a temporary nftables rule " +
	"if it has the nftables package (" + PacingKey + "=off in nodes.env turns this off)"
