"""A class that raises a subclass of its declared exception. As a program, it is a client."""

import enum
import sys

import liferaft


class Size(enum.Enum):
    LARGE = "large"


class ShopError(Exception): ...


class OutOfStock(ShopError):
    def __init__(self, size: Size) -> None:
        super().__init__("none is left")
        self.size = size


class Stock:
    def __init__(self) -> None:
        self.orders = 0

    def fill(self, size: Size) -> None: ...

    @liferaft.raises(ShopError)
    def order(self) -> None:
        self.orders += 1
        raise OutOfStock(Size.LARGE)


if __name__ == "__main__":
    with liferaft.connect(Stock, sys.argv[1], timeout=280) as stock:
        try:
            stock.order()
        except ShopError as error:
            print(type(error).__name__, vars(error)["size"])
