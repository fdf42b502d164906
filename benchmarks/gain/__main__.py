from benchmarks.gain.specialties import main

main()
