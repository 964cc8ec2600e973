// Package repository is the format of backups: it writes, restores, verifies and prunes them in an objects.Store. It
// knows neither gateways nor tasks.
//
//	curve-backup.json             the format, and a check value of the key
//	backups/NAME.SERIES.ID        a manifest. It is stored last, and commits the backup
//	packs/SERIES/ID_RANDOM        frames and indexes, each compressed and then encrypted; or a draft
//	packs/SERIES/….damaged        Verify has found that pack damaged
//
// A frame is 128 KiB of a volume, and a region is 256 MiB. The index of a region has the location and the hash of each
// frame that is not all zeros. A manifest has the location and the hash of each index. So every backup is complete, and
// any can be removed. A series is the backups of one volume of one cluster; only they share packs. NAME is a hash of
// the volume's name.
//
// A pack has up to 16 MiB. Its parts are compressed with zstd, and encrypted with AES-GCM if there is a key. Every read
// verifies the hash, and returns backend.ErrChecksum if it does not match.
package repository
