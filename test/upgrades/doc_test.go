// Package upgrades tests upgrades from each released storage format version, and rollbacks.
package upgrades
