package accessplan

// checkStorage records a problem if the plan would exceed the free storage, so that apply does not fail halfway.
func (p *planner) checkStorage() {
	if p.FreeBytes > 0 && p.reservedBytes > p.FreeBytes {
		p.addProblem("the new durable rooms would reserve %d MiB on each node, but only %d are left: archive others with --messages purge, "+
			"or raise STORAGE_GB in nodes.env", p.reservedBytes>>20, p.FreeBytes>>20)
	}
}
