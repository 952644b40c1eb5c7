// Package fault gives a test cluster faulty disks, damaged replicas, expiring certificates and too little space.
package fault
