"""A pool of workers that resize images."""

import argparse
import os

from liferaft.recipes import Jobs, Task


def resize(task: Task) -> None:
    """Stand in for the real job, which must check between its steps that it still holds the job."""
    image = task.value["image"]
    print(f"process {os.getpid()} begins {image}, attempt {task.attempt}", flush=True)
    task.wait_lost(1.0)
    task.check()
    print(f"process {os.getpid()} has resized {image}", flush=True)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("images", nargs="*", help="put these jobs; without any, be a worker")
    images = parser.parse_args().images

    with Jobs("images", visibility=5) as jobs:
        if images:
            for name in images:
                jobs.put({"image": name})
        else:
            jobs.work(resize, concurrency=2)
