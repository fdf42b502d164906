"""The inner loops of sums and codecs, compiled from C, with the same bits as numpy gives."""
