// Package opscmd implements the unibusctl commands that operators use to install, configure, repair, back up and
// restore a cluster. It defines their flags, help and output, and calls the packages under internal/ops and
// internal/data for most of the work.
package opscmd
