// Package fault injects failures into a test cluster: failing disks, corrupt replicas, expiring certificates and low disk
// space.
package fault
