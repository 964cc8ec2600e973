package backend

// MaxLostRanges bounds the lost ranges in the report of a replica.
const MaxLostRanges = 8

// LostRange is a part of a chunk, or of one of its layers, that is damaged on all replicas.
type LostRange struct {
	Volume        VolumeID
	Chunk         ChunkID
	ChunkOff, Len int64
	// Name and VolumeOff are only in the answers of the MDS. Name is "" if it does not know the chunk.
	Name      string
	VolumeOff int64
}

// RangesOf joins blocks of a chunk, which are in ascending order, into ranges.
func RangesOf(volume VolumeID, chunk ChunkID, blocks []int) (ranges []LostRange) {
	for i, block := range blocks {
		if i == 0 || block != blocks[i-1]+1 {
			ranges = append(ranges, LostRange{Volume: volume, Chunk: chunk, ChunkOff: int64(block) * ChecksumBlock})
		}
		ranges[len(ranges)-1].Len += ChecksumBlock
	}
	return ranges
}
