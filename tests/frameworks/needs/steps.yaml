channels: [conda-forge]
dependencies:
  - python=3.12
  - mpich=4.3
  - mpi4py=4.1.2
  - jupyter_server=2
  - ipykernel
  - websocket-client
