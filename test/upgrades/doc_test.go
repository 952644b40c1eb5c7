// Package upgrades tests the conversion of every release's data, rolling upgrades and rollbacks.
package upgrades
